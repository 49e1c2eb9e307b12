package rangefeed

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch"
)

// MayLackQuorum tells the watch hub that a range may be unavailable: its breaker suspects it, or its feeds lack
// evidence of progress.
func (s *Source) MayLackQuorum(d *ids.Descriptor) bool {
	return s.client.Breakers().Suspect(d) || s.monitor.overdue(d.ID)
}

// withoutLeader returns the answer for a range whose leader made no claim. If the range has lost quorum, that is
// the last claim that the local replica knows. So new watchers get the history up to there, as they do from an
// etcd member without a leader.
func (s *Source) withoutLeader(d *ids.Descriptor, err error) watch.Claim {
	if s.client.MayLackQuorum(d) && s.serves(d) {
		if c, ok := s.feeds.LocalClaim(d.ID); ok && c.Generation == d.Generation {
			return watch.Claim{Range: d.ID, Revision: c.Safe(), Index: c.Index}
		}
	}
	return watch.Claim{Range: d.ID, Err: err}
}
