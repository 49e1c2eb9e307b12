package txn

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/spanindex"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// Large batches of different coordinators nearly always have a key in common, even if their members rarely conflict. If they
// waited for that key, they would run one after another, and abort each other. So most locks of a batch are optional: a range
// skips those that another coordinator contests. The batch continues without the members that need them, and these queue again.
//
// A batch still waits for these locks:
//
//   - The anchor's, which decides the attempt.
//   - A key of several members. It is probably hot, so the next batch would find it locked too.
//   - A span that a member reads, and the keys that others use within it.
//   - The keys of a member that has been left out skipsMax times. Wound-wait then guarantees its progress.

// skipsMax allows for one repetition, because the next batch may arrive before the lock's holder has finished.
const skipsMax = 2

// markOptional chooses the optional locks of a batch's parts.
func (b *batch) markOptional(parts []*part, anchor []byte) {
	users := keyLocks{}
	required := map[string]bool{string(anchor): true}
	var wide []ids.Span // users and required know only their first keys
	for _, m := range b.members {
		users.add(m, 1)
		for _, span := range m.t.plan.Reads {
			if !span.Single() {
				wide = append(wide, span)
			}
		}
		if m.t.skips < skipsMax {
			continue
		}
		for _, span := range slices.Concat(m.t.plan.Writes, m.t.plan.Reads) {
			required[string(span.Start)] = true
		}
	}
	scanned := spanindex.NewList(len(wide), func(i int) ids.Span { return wide[i] })
	inSpan := func(key ids.Span) bool {
		for range scanned.Overlapping(key) {
			return true
		}
		return false
	}
	for _, p := range parts {
		for i, l := range p.locks {
			span := wire.SpanFromProto(l.Span)
			count := users[string(span.Start)]
			shared := count.readers+count.writers != 1 || inSpan(span)
			if span.Single() && !shared && !required[string(span.Start)] {
				p.optional = append(p.optional, uint32(i))
			}
		}
	}
}

// collectSkipped records the keys that a prepared batch has not locked. A range that has skipped all its locks is no longer a
// participant.
func (a *attempt) collectSkipped() {
	b := a.t.batch
	b.skipped = nil
	var locked []*part
	for _, p := range a.parts {
		for _, i := range p.reply.Skipped {
			b.skipped = append(b.skipped, wire.SpanFromProto(p.locks[i].Span))
		}
		if !p.skippedAll() {
			locked = append(locked, p)
		}
	}
	if len(locked) == len(a.parts) {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.parts = locked
	a.spans = participants(locked)
}

// skippedAll reports whether the range of a prepared part has taken none of its locks.
func (p *part) skippedAll() bool {
	return len(p.reply.Skipped) > 0 && len(p.reply.Skipped) == len(p.locks)
}

// leavesOut reports whether the last attempt lacks a lock that a member needs.
func (b *batch) leavesOut(m *member) bool {
	return slices.ContainsFunc(b.skipped, m.needs)
}
