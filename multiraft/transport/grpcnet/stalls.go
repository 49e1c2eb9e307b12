package grpcnet

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Stalling returns the live nodes whose streams keep going silent. A link that drops large packets has this effect:
// every new connection works until its first large frame, so probes find nothing wrong.
func (t *Transport) Stalling() (nodes []ids.NodeID) {
	for _, p := range t.peers() {
		if p.liveness.Alive() && p.stalls.Err() != nil {
			nodes = append(nodes, p.id)
		}
	}
	slices.Sort(nodes)
	return nodes
}
