package balancer

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Write rates are samples. They jitter, nodes report a change of load at different times, and a new leader starts from
// zero. A move that follows such noise costs snapshots and causes more noise, so it needs two kinds of evidence.
const (
	// hotAfter is how long a node must have had too many writes in every plan.
	hotAfter = 20 * time.Second
	// hotterBy is the least ratio between the writes of two ranges that are swapped.
	hotterBy = 1.5
)

// hotSizeMin is the share of a node's mean load from which a single range matters to the balance.
const hotSizeMin = 0.02

// hotSize returns the least share of a node's mean load for which a range is moved. With many ranges it is below
// hotSizeMin, because the small loads of a run add up on the same nodes.
func (l *ledger) hotSize() float64 { return min(hotSizeMin, hotterBy/l.mean[byCount]) }

// balanceWrites moves costly ranges off hot nodes, if necessary in exchange for cold ranges.
//
// Balancing by size does not undo such a move, because it never moves a hot range to nodes with more writes.
func (p *Planner) balanceWrites() {
	hot := &hotNodes{now: p.c.Now, before: p.c.HotSince}
	p.even(balance{measure: byLoad, tolerance: p.set.HotTolerance, sizeMin: p.ledger.hotSize(), hot: hot})
	p.draft.plan.HotSince = hot.since
}

// staysHot records that a node has too many writes, and reports whether that has lasted long enough to move ranges.
func (b *balance) staysHot(n int32) bool {
	lasted := b.hot.observe(b.ledger.nodes[n].ID)
	if !lasted {
		b.draft.refuse(-1, n, "it has more requests than other nodes, but has had them for less than "+hotAfter.String())
	}
	return lasted
}

// hotNodes tracks since when nodes have had too many writes. A node that one plan does not observe starts over.
type hotNodes struct {
	now time.Duration
	// before is Cluster.HotSince, and since becomes Plan.HotSince.
	before, since map[ids.NodeID]time.Duration
}

// observe records that a node is hot now, and reports whether it has been for hotAfter.
func (h *hotNodes) observe(id ids.NodeID) bool {
	since, known := h.before[id]
	if !known {
		since = h.now
	}
	if h.since == nil {
		h.since = map[ids.NodeID]time.Duration{}
	}
	h.since[id] = since
	return h.before == nil || h.now-since >= hotAfter
}
