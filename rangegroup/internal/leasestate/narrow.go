package leasestate

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
)

// A revocation needs every range that the spans of its record overlap. Splits and deletions leave spans that overlap
// ranges without keys of the lease, so a sweep narrows them in three steps:
//
//  1. The lease range lists some spans, and from then on notes all registrations of their leases (Records.Review).
//  2. Each range in a span removes its registrations there, and reports the bounds of the keys (Waits.Trim). To attach
//     another key, it has to register again.
//  3. The lease range replaces the span with those bounds and the noted registrations.
//
// So a record always covers the keys and the registrations of its lease, even if a sweep stops halfway.

const (
	// A review ends after the lease with which it reaches one of these limits.
	reviewLeases, reviewBytes = 4096, 256 << 10
)

var (
	reviewSpans = threshold.New("leasestate.reviewSpans", 256, 1) // a third such limit
	// boundBytes limits how much of a key is copied into the bounds of a span.
	boundBytes = threshold.New("leasestate.boundBytes", 128, 2)
)

// review is the newest list of spans that a sweep has asked for.
type review struct {
	token      uint64
	registered map[*leaseRecord][]ids.Span // since the list was made, for each lease in it
}

// note records a registration, even one that the record already covers.
func (r *review) note(rec *leaseRecord, span ids.Span) {
	if spans, listed := r.registered[rec]; listed {
		r.registered[rec] = outermost(append(spans, span))
	}
}

// Review lists the next spans for a sweep, and invalidates the previous list. It needs no proof of leadership, because
// only this table accepts its token.
func (t *Records) Review(op *pontoonpb.LeaseSpansRequest) *pontoonpb.LeaseSpansReply {
	t.review = review{token: rand.Uint64() | 1, registered: map[*leaseRecord][]ids.Span{}}
	reply, leases, size := &pontoonpb.LeaseSpansReply{Token: t.review.token}, 0, 0
	t.ascend(wire.SpanFromProto(op.Span), func(id int64, rec *leaseRecord) bool {
		if leases++; leases > reviewLeases || len(reply.Spans) >= reviewSpans.Get() || size >= reviewBytes {
			reply.Next = ids.LeaseKey(id)
			return false
		}
		if rec.revoking || len(rec.spans) == 0 {
			return true
		}
		t.review.registered[rec] = nil
		for _, s := range rec.spans {
			reply.Spans = append(reply.Spans, &pontoonpb.LeaseRegistration{Id: id, Incarnation: rec.incarnation, Span: wire.SpanToProto(s)})
			size += len(s.Start) + len(s.End)
		}
		return true
	})
	return reply
}

// narrow replaces spans of the current review.
func (t *Records) narrow(s *Step, op *pontoonpb.NarrowLeasesRequest) {
	s.Reply = &pontoonpb.NarrowLeasesReply{}
	if op.Token != t.review.token {
		return
	}
	// A lease can have thousands of spans, so each record changes only once.
	var records []*leaseRecord
	replacements := map[*leaseRecord]map[int][]ids.Span{} // by index in the record's spans
	for _, n := range op.Spans {
		rec := t.find(n.From.GetId(), n.From.GetIncarnation())
		if _, listed := t.review.registered[rec]; !listed || rec.revoking {
			continue
		}
		i, found := slices.BinarySearchFunc(rec.spans, wire.SpanFromProto(n.From.GetSpan()), compareSpans)
		if !found {
			continue
		}
		if replacements[rec] == nil {
			records, replacements[rec] = append(records, rec), map[int][]ids.Span{}
		}
		replacements[rec][i] = wire.SpansFromProto(n.To)
	}
	for _, rec := range records {
		after := slices.Clone(t.review.registered[rec])
		for i, span := range rec.spans {
			if to, replaced := replacements[rec][i]; replaced {
				after = append(after, to...)
			} else {
				after = append(after, span)
			}
		}
		c := &recordChange{rec: rec, setsSpans: true, before: rec.spans, after: outermost(after)}
		t.do(c)
		s.records, s.Entry = append(s.records, c), true
	}
}

// Trim prepares for the narrowing of a lease's span, which must be within this range. It returns the bounds of the
// lease's keys there, or the zero span, and the registrations that the caller has to remove.
func (w *Waits) Trim(name Name, span ids.Span) (keys ids.Span, drops []*Registration) {
	w.Void(name.ID)
	for _, g := range w.leases.of(name.ID) {
		if g.incarnation == name.Incarnation && span.Contains(g.at) {
			drops = append(drops, g)
		}
	}
	if keys = w.leases.KeysOf(name.ID, name.Incarnation).In(span).bounds(); !keys.Empty() {
		keys = shorten(keys).Intersect(span)
	}
	return keys, drops
}

// InUse reports whether a span has keys of a lease, or may be about to get one.
func (w *Waits) InUse(name Name, span ids.Span) bool {
	return w.pending[name.ID] != nil || w.leases.KeysOf(name.ID, name.Incarnation).Overlaps(span)
}

// compareSpans orders spans by their start, and then the wider one first.
func compareSpans(a, b ids.Span) int {
	return cmp.Or(bytes.Compare(a.Start, b.Start), bytes.Compare(b.End, a.End))
}

// outermost sorts spans in place, and removes those that another one covers.
func outermost(spans []ids.Span) []ids.Span {
	slices.SortFunc(spans, compareSpans)
	out := spans[:0]
	for _, s := range spans {
		if len(out) == 0 || !out[len(out)-1].Covers(s) {
			out = append(out, s)
		}
	}
	return out
}

// writeSpans adds the difference between a record's old and new spans to an entry.
func (c *recordChange) writeSpans(ws *storage.WriteSet) {
	for _, s := range c.before {
		if _, stays := slices.BinarySearchFunc(c.after, s, compareSpans); !stays {
			ws.DeleteSystem(ids.LeaseSpanKey(c.rec.id, s.Start))
		}
	}
	for _, s := range c.after {
		if _, stored := slices.BinarySearchFunc(c.before, s, compareSpans); !stored {
			ws.PutSystem(ids.LeaseSpanKey(c.rec.id, s.Start), mustMarshal(wire.SpanToProto(s)))
		}
	}
}

// shorten returns a copy of a span of user keys, widened until its bounds have at most boundBytes.
func shorten(s ids.Span) ids.Span {
	limit := boundBytes.Get()
	if len(s.End) > limit {
		s.End = ids.PrefixSpan(s.End[:limit]).End
	}
	return ids.Span{Start: bytes.Clone(s.Start[:min(len(s.Start), limit)]), End: bytes.Clone(s.End)}
}
