package nodeclaim

import "github.com/pontoon-kv/pontoon/proto/ids"

// Activity is the sequencer's record of which nodes may have written recently. A watcher of ranges on a hundred nodes
// gets it with one exchange, and then asks only those nodes for claims.
type Activity struct {
	// Current is the greatest revision allocated when the record was read.
	Current ids.Revision
	// Barrier is the revision below which the record says nothing. It is at least the start of the epoch and the last
	// revision of a cross-range transaction, which any node may apply. It is above every revision that was current
	// when a leader registered, because a claim from before may cover a range that has left its node.
	Barrier ids.Revision
	// Last has the last revision allocated to each node, unless that is at or below Barrier.
	Last map[ids.NodeID]ids.Revision
}

// Quiet reports whether the ranges that a node's claim has covered up to a revision have no events from there up to
// Current.
func (a *Activity) Quiet(node ids.NodeID, since ids.Revision) bool {
	return since >= a.Barrier && since >= a.Last[node]
}
