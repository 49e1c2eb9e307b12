package balancer

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// SplitLeases returns the number of leases above which a range is split, given the load at which it is. Leases
// are load that has not arrived yet: their keep-alives are batched, and they may all expire at once.
func SplitLeases(splitLoad float64) uint64 { return uint64(3 * min(splitLoad, 1e15)) }

// split plans splits of ranges that are too large or have too much load, at the keys that their leaders
// propose. The boundaries of rules come first.
func (p *Planner) split() {
	p.splitAtRules()
	p.divideCostly()
	p.recut()
	for _, i := range p.survey.large {
		r := &p.ranges[i]
		load := r.Writes + r.Reads
		switch {
		case p.draft.full():
			p.draft.plan.Unlisted++
		case p.survey.marks[i]&(hasStep|busy|leaderless) != 0 || r.Desc.ID == ids.PlacementRange:
		case p.ledger.tooLarge(r):
			p.splitAtProposal(i, "the range is too large")
		case r.Leases > SplitLeases(p.set.SplitLoad):
			p.splitAtProposal(i, "the range has too many leases")
		case r.LeasedBytes > LeasedBytesMax && r.SplitKey != nil:
			p.splitAtProposal(i, "the range has too many leased keys")
		case load > p.set.SplitLoad && r.HotKey:
			p.draft.refuse(i, -1, cost.SingleKey)
		case load > p.set.SplitLoad && p.splitsByRate(i):
			p.splitAtProposal(i, "the range is overloaded")
		}
	}
}

// splitsByRate reports whether the request rate decides if range i is split. Otherwise saturation does, and the proposed
// key is only the middle of a large range.
func (p *Planner) splitsByRate(i int32) bool {
	return !p.set.OnDemand || p.survey.byRate || p.ledger.nodes[p.survey.leaders[i]].CPUs == 0
}

// splitAtProposal plans to split range i at the key that its leader proposes.
func (p *Planner) splitAtProposal(i int32, reason string) {
	switch r := &p.ranges[i]; {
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
