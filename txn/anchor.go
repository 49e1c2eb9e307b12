package txn

import (
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Until a batch is resolved, its anchor's range has the only copy of the outcome, and only that range can release the
// locks. So a transaction joins a batch only if no failure of nodes can take the anchor's range without also taking one
// of the transaction's own.

var errAnchorMoved = errors.New("the ranges of a batch have changed")

// failTogether reports whether two ranges are always lost together. Equal voters are not enough, because replicas move.
func failTogether(a, b *ids.Descriptor) bool { return a.ID == b.ID }

// mayAnchor reports whether a range may decide a transaction on other ranges.
func mayAnchor(anchor *ids.Descriptor, ranges []*ids.Descriptor) bool {
	return slices.ContainsFunc(ranges, func(d *ids.Descriptor) bool { return failTogether(anchor, d) })
}

// largestBatch splits candidates into the largest batch that the first one can anchor, and the rest. The oldest
// candidate thus never waits for another turn.
func (s *Service) largestBatch(candidates []*member) (anchor []byte, members, rest []*member) {
	var best *ids.Descriptor
	var tried []*ids.Descriptor
	first, most := candidates[0].t, 0
	for _, w := range first.plan.Writes {
		d, n := rangeOf(first.ranges, w.Start), 0
		if most == len(candidates) || mayAnchor(d, tried) {
			continue
		}
		for _, m := range candidates {
			if mayAnchor(d, m.t.ranges) {
				n++
			}
		}
		if tried = append(tried, d); n > most {
			anchor, best, most = w.Start, d, n
		}
	}
	for _, m := range candidates {
		if mayAnchor(best, m.t.ranges) {
			members = append(members, m)
		} else {
			rest = append(rest, m)
		}
	}
	// The Commit carries the writes of all members, so an equivalent range that this node leads is cheaper.
	for _, m := range members {
		if _, leader := s.leaders.Leader(m.t.anchor); leader == s.cfg.Node && failTogether(best, rangeOf(m.t.ranges, m.t.anchor)) {
			return m.t.anchor, members, rest
		}
	}
	return anchor, members, rest
}

// anchorHolds reports whether the anchor of a batch still suits all its members. Ranges split and move while members
// queue, and cached descriptors may be stale. A range corrects those before it prepares, so this is checked both before
// the locks are taken and before the decision.
func (t *transaction) anchorHolds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, t.stallAfter())
	defer cancel()
	anchor, err := t.s.net.Locate(ctx, keySpan(t.anchor))
	if err != nil || len(anchor) == 0 {
		return false
	}
	suits := func(span ids.Span) bool {
		ranges, err := t.s.net.Locate(ctx, span)
		return err == nil && mayAnchor(anchor[0], ranges)
	}
	return !slices.ContainsFunc(t.batch.members, func(m *member) bool {
		return !slices.ContainsFunc(m.t.plan.Writes, suits) && !slices.ContainsFunc(m.t.plan.Reads, suits)
	})
}
