package rangefeed

import "github.com/pontoon-kv/pontoon/proto/ids"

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
