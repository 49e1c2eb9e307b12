package txn

import (
	"bytes"
	"fmt"
	"slices"
	"sort"

	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
)

// observed is the state of a transaction's keys, as the participants saw it under their locks. The request is
// evaluated against it. Every read must be covered by an observation that shows enough. Anything else is a
// bug here or in eval.Plan. It fails the evaluation, because a gap must not look like an absent key.
type observed struct {
	pieces []piece    // in key order, without overlap
	blind  []ids.Span // spans that are deleted without reading their keys; see eval.Plan.Blind
}

// piece is the state of one span, as a participant returned it.
type piece struct {
	span    ids.Span
	want    pontoonpb.Observe_Want
	records []*pontoonpb.Record
	count   int64
}

var (
	_ eval.State       = (*observed)(nil)
	_ eval.SpanDeleter = (*observed)(nil)
	_ eval.Counter     = (*observed)(nil)
)

// notObservedError means that the evaluation reads something that the ranges were not asked for.
type notObservedError struct {
	span ids.Span
	what string
}

func (e *notObservedError) Error() string {
	return fmt.Sprintf("%s of %v was not observed", e.what, e.span)
}

// newObserved sorts the answers of the participants.
func newObserved(parts []*part, blind []ids.Span) (*observed, error) {
	o := &observed{blind: blind}
	for _, p := range parts {
		if len(p.reply.Observations) != len(p.observe) {
			return nil, fmt.Errorf("%d observations of %v instead of %d", len(p.reply.Observations), p.span, len(p.observe))
		}
		for i, seen := range p.reply.Observations {
			o.pieces = append(o.pieces, piece{
				span: p.observe[i].span, want: p.observe[i].want, records: seen.GetRecords(), count: seen.GetCount(),
			})
		}
	}
	slices.SortFunc(o.pieces, func(a, b piece) int { return bytes.Compare(a.span.Start, b.span.Start) })
	return o, nil
}

// fullPrefixes returns the prefixes whose quota the participants found used up.
func fullPrefixes(parts []*part) (full []quota.Full) {
	for _, p := range parts {
		for _, f := range p.reply.Full {
			level := quota.NoNewKeys
			if f.NoChanges {
				level = quota.NoChanges
			}
			full = append(full, quota.Full{Span: wire.SpanFromProto(f.Span), Level: level})
		}
	}
	return quota.Flatten(full)
}

// Latest implements eval.State.
func (o *observed) Latest(key []byte, withValue bool) (storage.Version, bool, error) {
	single := ids.Span{Start: key, End: ids.Next(key)}
	p, err := o.at(single, withValue)
	if err != nil {
		return storage.Version{}, false, err
	}
	i, ok := p.search(key)
	if !ok {
		return storage.Version{}, false, nil
	}
	return version(p.records[i], withValue), true, nil
}

func (p *piece) search(key []byte) (i int, found bool) {
	return slices.BinarySearchFunc(p.records, key, func(r *pontoonpb.Record, key []byte) int { return bytes.Compare(r.Key, key) })
}

// at returns the piece in which a span begins, if it shows keys, and values if wanted.
func (o *observed) at(span ids.Span, withValue bool) (*piece, error) {
	i := sort.Search(len(o.pieces), func(i int) bool { return bytes.Compare(span.Start, o.pieces[i].span.End) < 0 })
	if i == len(o.pieces) || !o.pieces[i].span.Contains(span.Start) {
		return nil, &notObservedError{span, "anything"}
	}
	p := &o.pieces[i]
	switch {
	case p.want == pontoonpb.Observe_COUNT:
		return nil, &notObservedError{span, "the keys"}
	case p.want == pontoonpb.Observe_VERSIONS && withValue:
		return nil, &notObservedError{span, "the values"}
	}
	return p, nil
}

// apply makes later reads see writes.
func (o *observed) apply(writes []eval.Write) error {
	for i := range writes {
		key, v := writes[i].Key, &writes[i].Version
		p, err := o.at(ids.Span{Start: key}, false)
		if err != nil {
			return err
		}
		at, found := p.search(key)
		if found {
			p.records = slices.Delete(p.records, at, at+1)
		}
		if !v.Tombstone {
			p.records = slices.Insert(p.records, at, &pontoonpb.Record{
				Key: key, Create: int64(v.Create), Mod: int64(v.Mod), Version: v.Version, Lease: v.Lease, Value: v.Value,
			})
		}
	}
	return nil
}

func version(r *pontoonpb.Record, withValue bool) storage.Version {
	v := storage.Version{
		Mod: ids.Revision(r.Mod), Create: ids.Revision(r.Create), Version: r.Version, Lease: r.Lease,
	}
	if withValue {
		v.Value = r.Value
	}
	return v
}

// Scan implements eval.State.
func (o *observed) Scan(span ids.Span, withValue bool, fn func(key []byte, v *storage.Version) bool) error {
	for rest := span; !rest.Empty(); {
		p, err := o.at(rest, withValue)
		if err != nil {
			return err
		}
		from, _ := p.search(rest.Start)
		for _, r := range p.records[from:] {
			if bytes.Compare(r.Key, span.End) >= 0 {
				return nil
			}
			if v := version(r, withValue); !fn(r.Key, &v) {
				return nil
			}
		}
		rest.Start = p.span.End
	}
	return nil
}

// ScanAt implements eval.State. It is not called, because historic answers the reads that name a revision.
func (o *observed) ScanAt(span ids.Span, at ids.Revision, _ bool, _ func([]byte, *storage.Version) bool) error {
	return &notObservedError{span, fmt.Sprintf("the state at revision %d", at)}
}

// DeleteSpan implements eval.SpanDeleter.
func (o *observed) DeleteSpan(span ids.Span) (count int64, ok bool, err error) {
	i, found := slices.BinarySearchFunc(o.blind, span, func(a, b ids.Span) int { return bytes.Compare(a.Start, b.Start) })
	if !found || !bytes.Equal(o.blind[i].End, span.End) {
		return 0, false, nil
	}
	count, err = o.Count(span)
	return count, true, err
}

// Count implements eval.Counter.
func (o *observed) Count(span ids.Span) (n int64, err error) {
	rest := span
	i := sort.Search(len(o.pieces), func(i int) bool { return bytes.Compare(span.Start, o.pieces[i].span.End) < 0 })
	for ; !rest.Empty(); i++ {
		if i == len(o.pieces) || !o.pieces[i].span.Contains(rest.Start) {
			return 0, &notObservedError{rest, "the count"}
		}
		p := &o.pieces[i]
		switch {
		case p.want != pontoonpb.Observe_COUNT:
			from, _ := p.search(span.Start)
			to, _ := p.search(span.End)
			n += int64(to - from)
		case span.Covers(p.span):
			n += p.count
		default:
			return 0, &notObservedError{rest, "the count"}
		}
		rest.Start = p.span.End
	}
	return n, nil
}
