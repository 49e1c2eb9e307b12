package rangefeed

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/watch"
)

// MayLackQuorum reports whether this node is connected to no majority of a range's voters. It is only a hint for
// the watch hub: the descriptor may be stale, and other nodes may reach the voters.
func (s *Source) MayLackQuorum(d *ids.Descriptor) bool {
	connected := 0
	for _, r := range d.Replicas {
		if !r.Learner && !r.Leaving && s.client.Alive(r.Node) {
			connected++
		}
	}
	return connected <= d.Voters()/2
}

// localClaims is implemented by Feeds that remember the claims of their replicas.
type localClaims interface {
	LocalClaim(ids.RangeID) (rangegroup.Claim, bool)
}

// withoutLeader returns the answer for a range whose leader made no claim. If the range has lost quorum, that is
// the last claim that the local replica knows. So new watchers get the history up to there, as they do from an
// etcd member without a leader.
func (s *Source) withoutLeader(d *ids.Descriptor, err error) watch.Claim {
	if local, ok := s.feeds.(localClaims); ok && s.MayLackQuorum(d) && s.serves(d) {
		if c, ok := local.LocalClaim(d.ID); ok && c.Generation == d.Generation {
			return watch.Claim{Range: d.ID, Revision: c.Safe(), Index: c.Index}
		}
	}
	return watch.Claim{Range: d.ID, Err: err}
}
