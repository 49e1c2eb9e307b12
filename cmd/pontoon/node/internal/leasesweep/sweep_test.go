package leasesweep

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

func span(start, end string) ids.Span { return ids.UserSpan([]byte(start), []byte(end)) }

// letters has one range for each initial letter, and one lease. Range f fails, range t fails to trim, and in range l a
// transaction has locked the lease.
type letters struct {
	lease.Records
	span     ids.Span
	keys     []string
	trimmed  string
	narrowed string
}

func (*letters) Locate(_ context.Context, s ids.Span) ([]*ids.Descriptor, error) {
	letter := rune(s.Start[1])
	return []*ids.Descriptor{{ID: ids.RangeID(letter), Span: span(string(letter), string(letter+1))}}, nil
}

func (w *letters) Step(_ context.Context, key []byte, _ pontoonpb.RangeCall_Kind, req, reply proto.Message, _ bool) error {
	switch req := req.(type) {
	case *pontoonpb.LeaseSpansRequest:
		reply.(*pontoonpb.LeaseSpansReply).Spans = []*pontoonpb.LeaseRegistration{{Span: wire.SpanToProto(w.span)}}
	case *pontoonpb.NarrowLeasesRequest:
		var starts []string
		for _, s := range req.Spans[0].To {
			starts = append(starts, string(ids.EtcdKey(s.Start)))
		}
		w.narrowed = fmt.Sprint(starts)
	case *pontoonpb.TrimLeasesRequest:
		letter := string(key[1:2])
		if letter == "f" || letter == "t" && !req.CheckOnly {
			return errors.New("no leader")
		}
		result := &pontoonpb.TrimmedLease{InUse: letter == "l"}
		if slices.Contains(w.keys, letter) {
			result.InUse, result.Keys = req.CheckOnly, wire.SpanToProto(span(letter, ""))
		}
		if !req.CheckOnly {
			w.trimmed += letter
		}
		reply.(*pontoonpb.TrimLeasesReply).Leases = []*pontoonpb.TrimmedLease{result}
	}
	return nil
}

// TestSweep: a span is narrowed only if that helps, and after all its ranges were trimmed in key order.
func TestSweep(t *testing.T) {
	for name, want := range map[string]letters{
		"in use":       {span: span("a", "b"), keys: []string{"a"}},
		"keys deleted": {span: span("a", "b"), trimmed: "a", narrowed: "[]"},
		"split":        {span: span("a", "d1"), keys: []string{"a", "d"}, trimmed: "abcd", narrowed: "[a d]"},
		"unavailable":  {span: span("e", "h")},
		"locked":       {span: span("k", "n"), trimmed: "kl"},
		"trim fails":   {span: span("s", "v"), trimmed: "s"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := &letters{span: want.span, keys: want.keys}
			ctx, cancel := context.WithTimeout(t.Context(), sweepPause*3/2)
			defer cancel()
			Run(ctx, Deps{Ranges: w, Logger: zap.NewNop(), Led: func() []*ids.Descriptor { return []*ids.Descriptor{{Span: ids.SystemSpan}} }})
			if w.trimmed != want.trimmed || w.narrowed != want.narrowed {
				t.Errorf("%s: trimmed %q and narrowed to %q, want %q and %q", name, w.trimmed, w.narrowed, want.trimmed, want.narrowed)
			}
		})
	}
}
