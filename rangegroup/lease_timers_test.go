package rangegroup

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// TestLeaseTimersTakenOver: a leader shortens a timer only if the handover names it, and it has promised nothing.
func TestLeaseTimersTakenOver(t *testing.T) {
	type request = pontoonpb.LeaseTimersRequest
	for name, spoil := range map[string]func(*leaseWorld, *request){
		"valid":             nil,
		"other range":       func(_ *leaseWorld, r *request) { r.RangeId++ },
		"other term":        func(_ *leaseWorld, r *request) { r.AfterTerm, r.Term = 0, r.AfterTerm },
		"leader in between": func(w *leaseWorld, _ *request) { w.moves(2) },
		"other generation":  func(_ *leaseWorld, r *request) { r.Generation++ },
		"other incarnation": func(_ *leaseWorld, r *request) { r.Incarnations[0]++ },
		"truncated":         func(_ *leaseWorld, r *request) { r.RemainingNs = nil },
		"renewed":           func(w *leaseWorld, _ *request) { w.do(2, &pontoonpb.RenewLeasesRequest{Ids: []int64{7}}) },
		"looked up":         func(w *leaseWorld, _ *request) { w.do(2, &pontoonpb.LookupLeaseRequest{Id: 7}) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newLeaseWorld(t)
			w.grants(7, 1, 10)
			leader := w.sys.leader()
			req := &request{
				RangeId: 2, AfterTerm: leader.lead.term, Generation: uint64(leader.desc.Generation),
				Ids: []int64{7}, Incarnations: []uint64{1}, RemainingNs: []int64{int64(2 * time.Second)},
			}
			if w.moves(2); spoil != nil {
				spoil(w, req)
			}
			w.do(2, req)
			if w.pass(1900 * time.Millisecond); len(w.expired) > 0 {
				t.Fatal("expired early")
			}
			if w.pass(200 * time.Millisecond); (len(w.expired) > 0) != (spoil == nil) {
				t.Errorf("expired after 2.1 s: %v", w.expired)
			}
		})
	}
}

// freezeLeases makes the leader of the lease records regard its range as frozen.
func (w *leaseWorld) freezeLeases() (thaw func()) {
	leader := w.sys.leader()
	before, frozen := leader.desc, *leader.desc
	frozen.Frozen = &ids.Merge{Left: 9, Generation: 1}
	leader.desc = &frozen
	w.pump()
	return func() { leader.desc = before; w.pump() }
}

// TestLeaseTimersPause: the time in which a frozen range accepts no keep-alives counts for no lease.
func TestLeaseTimersPause(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 5)
	w.pass(2 * time.Second)
	thaw := w.freezeLeases()
	w.pass(10 * time.Second)
	thaw()
	w.pass(time.Second)
	if reply := w.do(2, &pontoonpb.LookupLeaseRequest{Id: 7}).(*pontoonpb.LookupLeaseReply); reply.RemainingMs != 2000 {
		t.Errorf("%d ms are left, want 2000", reply.RemainingMs)
	}
}

// TestLeaseTimersStopInOutage: a lease survives an outage that begins just before its deadline.
func TestLeaseTimersStopInOutage(t *testing.T) {
	for name, outage := range map[string]func(*leaseWorld){
		"sequencer": func(w *leaseWorld) {
			w.still = w.nodes[w.sys.real]
			w.pass(30 * time.Second)
			w.still = nil
		},
		"log": func(w *leaseWorld) {
			leader, node := w.sys.leader(), w.nodes[w.sys.real]
			w.submitted(leader, &pontoonpb.GrantLeaseRequest{Id: 8, Incarnation: 1, Ttl: 60})
			for range 300 { // the grant is not committed
				leader.process()
				node.exchange(10)
				node.deliver()
				leader.host.clock.(*clock.Virtual).Jump(100 * time.Millisecond)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newLeaseWorld(t)
			w.grants(7, 1, 5)
			w.grants(9, 1, 20)
			w.pass(4750 * time.Millisecond)
			outage(w)
			if w.pass(4 * time.Second); len(w.expired) > 0 {
				t.Fatalf("expired before its client could reconnect: %v", w.expired)
			}
			if w.pass(2 * time.Second); !slices.Equal(slices.Compact(w.expired), []string{"2: 7.1"}) {
				t.Errorf("expired after the grace period: %v", w.expired)
			}
		})
	}
}

// TestLeaseExpiresBetweenOutages: repeated outages do not keep an abandoned lease alive.
func TestLeaseExpiresBetweenOutages(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(7, 1, 5)
	w.grants(8, 1, 5)
	for range 8 {
		w.still = w.nodes[w.sys.real]
		w.pass(6 * time.Second)
		w.still = nil
		w.pass(time.Second)
		w.do(2, &pontoonpb.RenewLeasesRequest{Ids: []int64{8}})
	}
	if !slices.Equal(slices.Compact(w.expired), []string{"2: 7.1"}) {
		t.Errorf("expired: %v, want only the abandoned lease", w.expired)
	}
}

type timerRecorder struct {
	testLeases
	sent *[]*pontoonpb.LeaseTimersRequest
}

func (r timerRecorder) HandOver(requests []*pontoonpb.LeaseTimersRequest) {
	*r.sent = append(*r.sent, requests...)
}

// TestStaleLeaseTimers: a former leader's timers are not handed over at a later leader's split, or a later freeze.
func TestStaleLeaseTimers(t *testing.T) {
	w := newLeaseWorld(t)
	var sent []*pontoonpb.LeaseTimersRequest
	r := w.sys.leader()
	r.host.pipelines.Leases = timerRecorder{testLeases{w: w}, &sent}
	w.grants(7, 1, 5)
	w.freezeLeases()
	l := r.lead
	r.stopLeading(r.notLeader())
	split := &outcomeOfChange{ranges: []*ids.Descriptor{r.desc, r.desc}}
	merge := &outcomeOfChange{ranges: []*ids.Descriptor{r.desc}, absorbed: r.Replica}
	split.handOverLeases(l, l.term)
	merge.handOverLeases(nil, 9)
	if len(sent) != 2 || sent[0].AfterTerm != InitialTerm || sent[1].Term != 9 {
		t.Fatalf("handed over %v", sent)
	}
	split.handOverLeases(l, l.term+1)
	r.desc.Generation += 2
	merge.handOverLeases(nil, 9)
	if len(sent) != 2 {
		t.Errorf("handed over stale timers: %v", sent[2:])
	}
}

// TestLeasePagesAndMedian: the pages of a list join up exactly, and the split key is the median lease.
func TestLeasePagesAndMedian(t *testing.T) {
	w, rng := newLeaseWorld(t), rand.New(rand.NewPCG(1, 2))
	all := []int64{math.MinInt64, -1, 1, 2, math.MaxInt64}
	for range 20 {
		all = append(all, int64(rng.Uint64()))
	}
	for _, id := range all {
		w.grants(id, 1, 60)
		w.do(2, &pontoonpb.RegisterSpanRequest{Id: id, Span: wire.SpanToProto(ids.UserSpace)})
	}
	slices.Sort(all)
	for limit := range int64(4) {
		var got []int64
		for span, more := (ids.Span{Start: ids.LeaseSpan.Start, End: ids.LeaseKey(all[20])}), true; more; {
			page := w.do(2, &pontoonpb.ListLeasesRequest{Span: wire.SpanToProto(span), Limit: limit}).(*pontoonpb.ListLeasesReply)
			got, more = append(got, page.Ids...), page.More
			span.Start = ids.LeaseRecordSpan(got[len(got)-1]).End
		}
		if !slices.Equal(got, all[:20]) {
			t.Errorf("limit %d: got %x, want %x", limit, got, all[:20])
		}
	}
	leader := w.sys.leader()
	view := leader.host.engine.View()
	defer view.Close()
	if p, err := findLeaseSplit(view, ids.SystemSpan); err != nil || p.Keys != 25 || !slices.Equal(p.Middle, ids.LeaseKey(all[12])) {
		t.Errorf("split point: %+v, %v", p, err)
	}
	inside := &pontoonpb.SplitRequest{Key: ids.LeaseSpanKey(1, ids.UserSpace.Start), NewRange: 99}
	if leader.host.checkSplit(leader.desc, inside) == nil {
		t.Error("accepted a split between a record and its spans")
	}
}
