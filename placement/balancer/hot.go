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

// hotSizeMin is the least share of the mean writes that a range must add to its nodes to be moved because of
// its writes. If all ranges have less, nodes with equally many ranges have equal load.
const hotSizeMin = 0.02

// balanceWrites moves ranges with many writes off nodes that have too many of them, if necessary in exchange for
// cold ones. Every replica has to apply all writes. Reads are balanced by the balance of leaders.
//
// The balance of bytes does not undo such a move, because it moves no hot range to nodes with more writes.
func (p *Planner) balanceWrites() { p.even(byWrites, p.set.HotTolerance, hotSizeMin) }

// staysHot records that a node has too many writes, and reports whether that has lasted for long enough.
func (p *Planner) staysHot(n int32) bool {
	id := p.nodes[n].ID
	since, known := p.c.HotSince[id]
	if !known {
		since = p.c.Now
	}
	if p.plan.HotSince == nil {
		p.plan.HotSince = map[ids.NodeID]time.Duration{}
	}
	p.plan.HotSince[id] = since
	if p.c.HotSince != nil && p.c.Now-since < hotAfter {
		p.refuse(-1, n, "it has more writes than other nodes, but has had them for less than "+hotAfter.String())
		return false
	}
	return true
}
