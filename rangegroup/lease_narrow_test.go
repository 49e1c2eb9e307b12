package rangegroup

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

func reviewOf() *pontoonpb.LeaseSpansRequest {
	return &pontoonpb.LeaseSpansRequest{Span: wire.SpanToProto(ids.LeaseSpan)}
}

// trimOf asks a range to trim the listed spans that lie in it.
func trimOf(sr *simRange, list *pontoonpb.LeaseSpansReply) *pontoonpb.TrimLeasesRequest {
	op := &pontoonpb.TrimLeasesRequest{Span: wire.SpanToProto(sr.span)}
	for _, l := range list.Spans {
		if sr.span.Covers(wire.SpanFromProto(l.Span)) {
			op.Leases = append(op.Leases, l)
		}
	}
	return op
}

func narrowOf(token uint64, trim *pontoonpb.TrimLeasesRequest, reply proto.Message) *pontoonpb.NarrowLeasesRequest {
	op := &pontoonpb.NarrowLeasesRequest{Span: wire.SpanToProto(ids.LeaseSpan), Token: token}
	for i, result := range reply.(*pontoonpb.TrimLeasesReply).Leases {
		n := &pontoonpb.NarrowedSpan{From: trim.Leases[i]}
		if !wire.SpanFromProto(result.Keys).Empty() {
			n.To = append(n.To, result.Keys)
		}
		if !result.InUse {
			op.Spans = append(op.Spans, n)
		}
	}
	return op
}

// sweep narrows the spans in a range, as part of the random schedule.
func (w *leaseSim) sweep(sr *simRange) {
	w.send(w.sys, reviewOf(), nil, func(m proto.Message, err error) {
		if err != nil {
			return
		}
		list := m.(*pontoonpb.LeaseSpansReply)
		trim := trimOf(sr, list)
		w.send(sr, trim, nil, func(m proto.Message, err error) {
			if err == nil {
				w.send(w.sys, narrowOf(list.Token, trim, m), nil, func(proto.Message, error) {})
			}
		})
	})
}

// trim takes the first two steps of a sweep of range 3, and returns the request for the last.
func (w *leaseWorld) trim() *pontoonpb.NarrowLeasesRequest {
	list := w.do(2, reviewOf()).(*pontoonpb.LeaseSpansReply)
	trim := trimOf(w.rangeAt(3), list)
	return narrowOf(list.Token, trim, w.do(3, trim))
}

// covered returns those of some keys that the stored record of lease 7 covers.
func (w *leaseWorld) covered(keys string) string {
	w.moves(2)
	spans := wire.SpansFromProto(w.do(2, &pontoonpb.LookupLeaseRequest{Id: 7}).(*pontoonpb.LookupLeaseReply).Spans)
	return strings.Join(slices.DeleteFunc(strings.Fields(keys), func(key string) bool {
		return !slices.ContainsFunc(spans, func(s ids.Span) bool { return s.Contains(ids.UserKey([]byte(key))) })
	}), " ")
}

// TestLeaseSpansNarrow: a span shrinks to the bounds of its keys, and is removed with the last one.
func TestLeaseSpansNarrow(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.do(2, &pontoonpb.RegisterSpanRequest{Id: 7, Span: wire.SpanToProto(w.rangeAt(3).span)})
	long := "d" + strings.Repeat("\xff", 300)
	w.do(3, leasePutOf("b", 7))
	w.do(3, leasePutOf(long, 7))
	w.do(2, w.trim())
	if got := w.covered("a b e " + long); got != "b "+long {
		t.Errorf("the record covers %q", got)
	}
	w.do(3, &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("e")})
	w.do(2, w.trim())
	if got := w.covered("b " + long); got != "" || w.registrations(3, 7) > 0 {
		t.Errorf("without keys, the record covers %q, and %d registrations are left", got, w.registrations(3, 7))
	}
}

// TestLeaseNarrowingRaces: the record covers a key that is attached at any point of a sweep.
func TestLeaseNarrowingRaces(t *testing.T) {
	put := leasePutOf("a", 7)
	for name, race := range map[string]func(*leaseWorld){
		"after the sweep": func(w *leaseWorld) { w.do(2, w.trim()); w.do(3, put) },
		"after the trim":  func(w *leaseWorld) { narrow := w.trim(); w.do(3, put); w.do(2, narrow) },
		"before the next review": func(w *leaseWorld) {
			narrow := w.trim()
			w.do(3, put)
			w.do(2, reviewOf())
			w.do(2, narrow)
		},
		"registration in flight": func(w *leaseWorld) {
			w.trim()
			w.hold = true
			w.begins(3, put)
			w.do(2, w.trim())
			w.hold = false
			w.letGo()
			w.pump()
		},
		"prepared transaction": func(w *leaseWorld) { w.do(3, attachOf(1, "a", 7)); w.do(2, w.trim()) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newLeaseWorld(t)
			w.grants(7, 1, 60)
			w.do(3, put)
			w.do(3, putOf("a", "detached"))
			if race(w); w.covered("a") == "" {
				t.Error("the key would outlive its lease")
			}
		})
	}
}

// TestLeaseStepsOfDeposedLeader: a deposed leader cannot void its successor's registration, so it must not report that
// a lease has no keys, even while the sequencer still confirms it.
func TestLeaseStepsOfDeposedLeader(t *testing.T) {
	for _, step := range []string{"revoke", "trim"} {
		w := newLeaseWorld(t)
		w.grants(7, 1, 60)
		w.do(3, putOf("b", "registers the leader"))
		sr := w.rangeAt(3)
		old := sr.leader()
		w.learnAll(sr, sr.replicas[1-sr.real])
		w.elect(sr, 1-sr.real)
		w.hold = true
		w.begins(3, leasePutOf("a", 7))
		var op proto.Message = trimOf(sr, w.do(2, reviewOf()).(*pontoonpb.LeaseSpansReply))
		if step == "revoke" {
			w.mark(7, 1, false)
			op = w.revokeHereOf(3, 7, 1)
		}
		p := w.submitted(old, op)
		if w.pump(); p.answers > 0 && p.err == nil {
			t.Errorf("%s: the deposed leader responds with %v", step, p.m)
		}
	}
}

// TestLeaseListLimitsSpans: narrow spans do not merge, so their size has to end a page.
func TestLeaseListLimitsSpans(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 60)
	w.grants(8, 1, 60)
	w.do(2, &pontoonpb.RegisterSpanRequest{Id: 7, Span: keys(strings.Repeat("k", 1<<19))[0]})
	op := &pontoonpb.ListLeasesRequest{Span: wire.SpanToProto(ids.LeaseSpan), Limit: 10, Spans: true}
	if page := w.do(2, op).(*pontoonpb.ListLeasesReply); len(page.Ids) != 1 || !page.More {
		t.Errorf("the page has the leases %v, and more: %v", page.Ids, page.More)
	}
}
