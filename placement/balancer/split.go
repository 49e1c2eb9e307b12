package balancer

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/internal/cost"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// SplitLeases returns the number of leases above which a range is split, given the load at which it is. Leases
// are load that has not arrived yet: their keep-alives are batched, and they may all expire at once.
func SplitLeases(splitLoad float64) uint64 { return uint64(3 * min(splitLoad, 1e15)) }

// HistoryFactor bounds a range, including the history that compaction can remove, as a multiple of SplitBytes.
// Only a range's leader knows how much is history. Below this bound it proposes a key if the rest is too large.
const HistoryFactor = 4

// split plans splits of ranges that are too large or have too much load, at the keys that their leaders
// propose. The boundaries of rules come first.
func (p *Planner) split() {
	p.splitAtRules()
	p.divideCostly()
	for _, i := range p.survey.large {
		r := &p.ranges[i]
		load := r.Writes + r.Reads
		var reason string
		switch {
		case p.draft.full():
			p.draft.plan.Unlisted++
			continue
		case p.survey.marks[i]&(hasStep|busy|leaderless) != 0 || r.Desc.ID == ids.PlacementRange:
			continue
		case r.Bytes > p.set.SplitBytes && r.SplitKey != nil, r.Bytes > HistoryFactor*p.set.SplitBytes:
			reason = "the range is too large"
		case r.Leases > SplitLeases(p.set.SplitLoad):
			reason = "the range has too many leases"
		case load > p.set.SplitLoad && r.HotKey:
			p.draft.refuse(i, -1, cost.SingleKey)
			continue
		case load > p.set.SplitLoad:
			reason = "the range is overloaded"
		default:
			continue
		}
		switch {
		case r.SplitKey == nil:
			p.draft.refuse(i, -1, reason+", but its leader found no split key")
		case !r.Desc.Span.Contains(r.SplitKey) || bytes.Equal(r.SplitKey, r.Desc.Span.Start):
			p.draft.refuse(i, -1, "the proposed split key is stale and outside the range")
		case p.survey.copying(i):
			p.draft.refuse(i, -1, "the split is waiting for a new replica to catch up")
		default:
			p.draft.step(i, Step{Kind: Split, Key: r.SplitKey, Reason: reason})
		}
	}
}
