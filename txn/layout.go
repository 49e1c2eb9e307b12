package txn

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sort"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
)

// part is one range's share of an attempt. The fields up to leased never change. The goroutine that prepares the part
// writes reply. Others read reply only after they have learned, under attempt.mu or from the result channel, that the
// part is prepared.
type part struct {
	desc     *ids.Descriptor // of its range
	span     ids.Span        // the smallest span that holds its locks; it names the participant
	locks    []*pontoonpb.TxnLock
	optional []uint32 // positions in locks; see skip.go
	observe  []observe
	staged   [][]byte   // see staged.go
	volatile bool       // its range need not log the locks
	attach   []int64    // leases to which the request may attach keys of this part
	leased   []ids.Span // for each of them, a span around those keys

	reply   pontoonpb.PrepareReply
	effects *pontoonpb.Effects // the attempt's writes and deletes in this range; nil if none

	took       time.Duration // from the start of the attempt until it was prepared
	ended      bool          // the participant knows that the attempt has ended
	state      partState     // guarded by attempt.mu
	lagging    bool          // guarded by attempt.mu: its batch has stopped waiting for it
	yielding   bool          // guarded by attempt.mu: a Yield is under way
	yieldAgain time.Duration // guarded by attempt.mu: no Yield before this time of the service's clock
}

// writes reports whether the attempt may write keys of the part.
func (p *part) writes() bool { return slices.ContainsFunc(p.locks, (*pontoonpb.TxnLock).GetExclusive) }

// deletesSpans reports whether it may write more than single keys.
func (p *part) deletesSpans() bool {
	return slices.ContainsFunc(p.locks, func(l *pontoonpb.TxnLock) bool { return l.Exclusive && !wire.SpanFromProto(l.Span).Single() })
}

// observe is a piece of a plan that lies in one range.
type observe struct {
	span ids.Span
	want pontoonpb.Observe_Want
}

// partState is what is known of a participant's lock.
type partState uint8

const (
	partAsked    partState = iota // the Prepare was sent, or is about to be
	partPrepared                  // the lock is held until the attempt ends
	partFree                      // no lock is held, or an abort is releasing it
	partUnknown                   // a lock may be held, or be taken later
)

var wants = [...]pontoonpb.Observe_Want{
	eval.WantCount: pontoonpb.Observe_COUNT, eval.WantVersions: pontoonpb.Observe_VERSIONS,
	eval.WantValues: pontoonpb.Observe_VALUES,
}

// layOut splits a plan at the bounds of the ranges that hold it. The parts are in key order.
func layOut(ctx context.Context, net Net, plan *eval.Plan) ([]*part, error) {
	var l layout
	for _, list := range []struct {
		spans     []ids.Span
		exclusive bool
	}{{plan.Writes, true}, {plan.Reads, false}} {
		for _, span := range list.spans {
			err := l.cut(ctx, net, span, func(p *part, s ids.Span) {
				p.locks = append(p.locks, &pontoonpb.TxnLock{Span: wire.SpanToProto(s), Exclusive: list.exclusive})
				if bytes.Compare(s.Start, p.span.Start) < 0 {
					p.span.Start = s.Start
				}
				if bytes.Compare(s.End, p.span.End) > 0 {
					p.span.End = s.End
				}
			})
			if err != nil {
				return nil, err
			}
		}
	}
	for _, o := range plan.Observe {
		err := l.cut(ctx, net, o.Span, func(p *part, s ids.Span) {
			p.observe = append(p.observe, observe{s, wants[o.Want]})
		})
		if err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(l.parts, func(p *part) bool { return len(p.locks) == 0 }), nil
}

// layout remembers the ranges that were found, so that the whole attempt uses the same bounds.
type layout struct {
	ranges []*ids.Descriptor // in key order
	parts  []*part           // one for each
}

// cut calls add for each range's part of a span.
func (l *layout) cut(ctx context.Context, net Net, span ids.Span, add func(p *part, s ids.Span)) error {
	for rest := span; !rest.Empty(); {
		i := sort.Search(len(l.ranges), func(i int) bool { return bytes.Compare(rest.Start, l.ranges[i].Span.End) < 0 })
		if i == len(l.ranges) || !l.ranges[i].Span.Contains(rest.Start) {
			if err := l.learn(ctx, net, rest); err != nil {
				return err
			}
			continue
		}
		share := rest.Intersect(l.ranges[i].Span)
		p := l.parts[i]
		if p.span.Start == nil {
			p.span = share
		}
		add(p, share)
		rest.Start = share.End
	}
	return nil
}

// learn adds the ranges of a span. Its start must not lie in a known range.
func (l *layout) learn(ctx context.Context, net Net, span ids.Span) error {
	ds, err := net.Locate(ctx, span)
	if err != nil {
		return err
	}
	if len(ds) == 0 || !ds[0].Span.Contains(span.Start) {
		return &ids.UnavailableError{Reason: fmt.Sprintf("no range is known for %v", span)}
	}
	for _, d := range ds {
		// Routes may change meanwhile. If a route contradicts an earlier one, the ranges will refuse the
		// request.
		i := sort.Search(len(l.ranges), func(i int) bool { return bytes.Compare(d.Span.Start, l.ranges[i].Span.End) < 0 })
		if i < len(l.ranges) && l.ranges[i].Span.Overlaps(d.Span) {
			if bytes.Equal(d.Span.Start, ds[0].Span.Start) {
				return &ids.WrongRangeError{Range: d.ID}
			}
			continue
		}
		l.ranges, l.parts = slices.Insert(l.ranges, i, d), slices.Insert(l.parts, i, &part{desc: d})
	}
	return nil
}

// partOf returns the part that has a key, or nil.
func partOf(parts []*part, key []byte) *part {
	i := sort.Search(len(parts), func(i int) bool { return bytes.Compare(key, parts[i].span.End) < 0 })
	if i == len(parts) || !parts[i].span.Contains(key) {
		return nil
	}
	return parts[i]
}

// placeEffects splits the effects of a request at the bounds of the parts.
func placeEffects(parts []*part, seen eval.Counter, r *eval.Result) error {
	effects := func(p *part) *pontoonpb.Effects {
		if p.effects == nil {
			p.effects = &pontoonpb.Effects{Span: wire.SpanToProto(p.span)}
		}
		return p.effects
	}
	for i := range r.Writes {
		w := &r.Writes[i]
		p := partOf(parts, w.Key)
		if p == nil {
			return fmt.Errorf("a write of %s, which no participant holds", ids.KeyString(w.Key))
		}
		e := effects(p)
		e.Writes = append(e.Writes, writeToProto(w))
	}
	for _, d := range r.SpanDeletes {
		op := d.Op
		for rest := d.Span; !rest.Empty(); {
			p := partOf(parts, rest.Start)
			if p == nil {
				return fmt.Errorf("a delete of %v, which no participant holds", rest)
			}
			share := rest.Intersect(p.span)
			n, err := seen.Count(share)
			if err != nil {
				return err
			}
			if n > 0 {
				e := effects(p)
				e.Deletes = append(e.Deletes, &pontoonpb.SpanDelete{Span: wire.SpanToProto(share), Op: op, Count: n})
			}
			op += uint32(n)
			rest.Start = share.End
		}
		if op != d.Op+uint32(d.Count) {
			return fmt.Errorf("a delete of %v counts %d keys, its ranges %d", d.Span, d.Count, op-d.Op)
		}
	}
	return nil
}

func writeToProto(w *eval.Write) *pontoonpb.TxnWrite {
	v := &w.Version
	out := &pontoonpb.TxnWrite{
		Key: w.Key, Version: v.Version, Lease: v.Lease, Op: v.Op, Tombstone: v.Tombstone, Value: v.Value,
		PrevLease: w.PrevLease, Replaced: v.Replaced, ModOffset: uint32(offset(v.Mod)),
	}
	switch {
	case v.Tombstone:
	case eval.IsPending(v.Create):
		out.CreateOffset = uint32(offset(v.Create))
	default:
		out.Create = int64(v.Create)
	}
	return out
}

// cutEffects returns the part of the effects that lies in a span. A delete's count cannot be divided: it
// stays with the first part, and later parts continue the ordinals after it.
func cutEffects(e *pontoonpb.Effects, span ids.Span) *pontoonpb.Effects {
	if e == nil || span.Covers(wire.SpanFromProto(e.Span)) {
		return e
	}
	out := &pontoonpb.Effects{Span: wire.SpanToProto(span.Intersect(wire.SpanFromProto(e.Span)))}
	for _, w := range e.Writes {
		if span.Contains(w.Key) {
			out.Writes = append(out.Writes, w)
		}
	}
	for _, d := range e.Deletes {
		whole := wire.SpanFromProto(d.Span)
		share := whole.Intersect(span)
		if share.Empty() {
			continue
		}
		c := &pontoonpb.SpanDelete{Span: wire.SpanToProto(share), Op: d.Op, Count: d.Count, Lease: d.Lease}
		if !bytes.Equal(share.Start, whole.Start) {
			c.Op, c.Count = d.Op+uint32(d.Count), 0
		}
		out.Deletes = append(out.Deletes, c)
	}
	return out
}

// participants returns the spans of the parts, for the participants and for recovery. Adjacent parts become
// one span. A delete may cover thousands of ranges, and each of them stores this list.
func participants(parts []*part) (out []*pontoonpb.KeySpan) {
	for _, p := range parts {
		if n := len(out); n > 0 && bytes.Equal(out[n-1].End, p.span.Start) {
			out[n-1].End = p.span.End
			continue
		}
		out = append(out, wire.SpanToProto(p.span))
	}
	return out
}
