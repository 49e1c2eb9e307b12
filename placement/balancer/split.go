package balancer

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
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
			p.splitAt(i, p.ledger.cheapestKey(r), "the range is too large")
		case r.Leases > SplitLeases(p.set.SplitLoad):
			p.splitAt(i, r.SplitKey, "the range has too many leases")
		case r.LeasedBytes > LeasedBytesMax && r.SplitKey != nil:
			p.splitAt(i, r.SplitKey, "the range has too many leased keys")
		case load > p.set.SplitLoad && r.HotKey:
			p.draft.refuse(i, -1, cost.SingleKey)
		case load > p.set.SplitLoad && p.survey.splitsByRate(i):
			p.splitAt(i, r.SplitKey, "the range is overloaded")
		}
	}
}

// splitsByRate reports whether the request rate decides if range i is split. Otherwise saturation does, and the proposed
// key is only the middle of a large range.
func (s *survey) splitsByRate(i int32) bool {
	return !s.set.OnDemand || s.byRate || s.ledger.nodes[s.leaders[i]].CPUs == 0
}

// cheapestKey returns the key near the middle of a range that the fewest writes cross. If that is unknown, it returns the
// key that the leader proposes, which may be nil.
func (l *ledger) cheapestKey(r *Range) []byte {
	key := l.links.Cheapest[r.Desc.ID].Key
	offered := func(c crossing.Cut) bool { return bytes.Equal(c.Key, key) }
	if slices.ContainsFunc(r.Cuts, offered) {
		return key
	}
	return r.SplitKey
}

// splitAt plans to split range i at a key that its leader has proposed.
func (p *Planner) splitAt(i int32, key []byte, reason string) {
	switch r := &p.ranges[i]; {
	case key == nil:
		p.draft.refuse(i, -1, reason+", but its leader found no split key")
	case !r.Desc.Span.Contains(key) || bytes.Equal(key, r.Desc.Span.Start):
		p.draft.refuse(i, -1, "the proposed split key is stale and outside the range")
	case p.survey.copying(i):
		p.draft.refuse(i, -1, "the split is waiting for a new replica to catch up")
	default:
		p.draft.step(i, Step{Kind: Split, Key: key, Reason: reason})
	}
}
