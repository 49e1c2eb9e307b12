package leasestate

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// TestNarrowManySpans: a request copies a record's spans once, however many of them it replaces.
func TestNarrowManySpans(t *testing.T) {
	table, rec := NewRecords((&world{}).deps(), 2, 1), &leaseRecord{id: 7, incarnation: 1}
	table.records.Set(rec.id, rec)
	for i := range 300 {
		rec.spans = append(rec.spans, ids.PrefixSpan(ids.UserKey(fmt.Appendf(nil, "%03d/", i))))
	}
	before := slices.Clone(rec.spans)
	list := table.Review(&pontoonpb.LeaseSpansRequest{Span: wire.SpanToProto(ids.LeaseSpan)})
	op := &pontoonpb.NarrowLeasesRequest{Token: list.Token}
	var want []ids.Span
	for i := 0; i < len(before); i += 3 { // one span is narrowed, one is removed, and one stays
		key := ids.Span{Start: before[i].Start, End: ids.Next(before[i].Start)}
		op.Spans = append(op.Spans,
			&pontoonpb.NarrowedSpan{From: list.Spans[i], To: wire.SpansToProto([]ids.Span{key})},
			&pontoonpb.NarrowedSpan{From: list.Spans[i+1]})
		want = append(want, key, before[i+2])
	}
	s, err := table.Evaluate(op)
	if err != nil {
		t.Fatal(err)
	}
	if len(s.records) != 1 || !reflect.DeepEqual(rec.spans, want) {
		t.Errorf("%d changes left %v, want one that leaves %v", len(s.records), rec.spans, want)
	}
	if table.Undo(s); !reflect.DeepEqual(rec.spans, before) {
		t.Errorf("spans after the undo: %v", rec.spans)
	}
}
