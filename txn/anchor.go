package txn

import (
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Until a batch is resolved, its anchor has the only copy of the outcome, and only it can release the locks. So the anchor
// is in a range of every member, or it is the placement group, on which every request depends anyway
// (TestTxnSurvivesLossOfOtherRanges). Without the latter, 300 callers on 60 ranges lose half their rate.

var errAnchorMoved = errors.New("the ranges of a batch have changed")

// largestBatch splits candidates into the largest batch that has the first one, and the rest. The oldest candidate thus
// never waits for another turn.
func (s *Service) largestBatch(candidates []*member) (anchor []byte, members, rest []*member) {
	first := candidates[0]
	try := func(key []byte, suits func(*member) bool) {
		var in, out []*member
		for _, m := range candidates {
			if suits(m) {
				in = append(in, m)
			} else {
				out = append(out, m)
			}
		}
		if len(in) > len(members) {
			anchor, members, rest = key, in, out
		}
	}
	var tried *ids.Descriptor
	for _, w := range first.t.plan.Writes {
		if d := rangeOf(first.t.ranges, w.Start); d != tried && len(members) < len(candidates) {
			tried = d
			try(w.Start, func(m *member) bool { return m.needs(d.Span) })
		}
	}
	if len(rest) > 0 && !first.declined {
		try(decider.Anchor, func(m *member) bool { return !m.declined })
	}
	return anchor, members, rest
}

// anchorHolds reports whether the anchor of a batch still suits all its members, whose ranges may have split while they
// queued. After that, a range rejects the Prepare if it has split, and does not split until the batch is resolved.
func (t *transaction) anchorHolds(parts []*part) bool {
	return decider.Decides(t.anchor) || slices.ContainsFunc(parts, func(p *part) bool {
		return p.span.Contains(t.anchor) && !slices.ContainsFunc(t.batch.members, func(m *member) bool { return !m.needs(p.span) })
	})
}
