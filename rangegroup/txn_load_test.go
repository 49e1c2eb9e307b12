package rangegroup

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// committedAt commits attempt 1, and returns the Resolve that its lock on m waits for.
func (w *stepWorld) committedAt() *pontoonpb.ResolveRequest {
	pa := w.prepared(3, 1, "a")
	w.prepared(4, 1, "m")
	return resolveOf(1, "m", w.do(3, commitOf(1, pa.Token)).(*pontoonpb.CommitReply).Revision)
}

// A reader that waits for a Resolve to commit does not cause a query.
func TestNoQueryWhileResolving(t *testing.T) {
	w := newStepWorld(t)
	op := w.committedAt()
	r := w.ranges[1].leader()
	resolve, settle := w.start(4, op), w.start(4, settleOf(ids.Revision(op.Revision), "m"))
	r.process()
	w.wait(100 * time.Millisecond)
	r.process()
	if resolve.answers+settle.answers > 0 {
		t.Fatal("the Resolve is committed already")
	}
	if len(w.blocked) > 0 {
		t.Errorf("reported %+v", w.blocked)
	}
	w.pump()
	w.answered(settle)
}

// A Yield also counts for a Prepare that is still queued, but only if that has to wait.
func TestYieldBeforeEvaluation(t *testing.T) {
	w := newStepWorld(t)
	w.prepared(3, 1, "a")
	for n, key := range map[uint64]string{2: "a", 3: "b"} {
		prepare := w.start(3, prepareOf(n, int64(n), true, key))
		w.do(3, &pontoonpb.YieldRequest{Attempt: attempt(n)})
		if reply := w.answered(prepare).(*pontoonpb.PrepareReply); reply.Refused != (key == "a") {
			t.Errorf("Prepare of %s: %v", key, reply)
		}
	}
}

// A long wait for a lock causes few wounds.
func TestWoundsBackOff(t *testing.T) {
	w := newStepWorld(t)
	w.prepared(3, 2, "a")
	w.begins(3, prepareOf(1, 1, true, "a"))
	for range 60 {
		w.later(55 * time.Millisecond)
	}
	if n := len(w.notices); n < 3 || n > 8 {
		t.Errorf("%d wounds in 3 s", n)
	}
}

// Each request of a batch sees those before it, and all of them are stored.
func TestLeaseBatch(t *testing.T) {
	w := newLeaseWorld(t)
	w.grants(9, 1, 60)
	w.mark(9, 1, false)
	grant := func(id int64, incarnation uint64) *pontoonpb.GrantLeaseRequest {
		return &pontoonpb.GrantLeaseRequest{Id: id, Incarnation: incarnation, Ttl: 60}
	}
	register := func(id int64, key string) *pontoonpb.RegisterSpanRequest {
		return &pontoonpb.RegisterSpanRequest{Id: id, Span: keys(key)[0]}
	}
	got := w.do(2, &pontoonpb.LeaseBatchRequest{
		Grants:        []*pontoonpb.GrantLeaseRequest{grant(7, 1), grant(7, 2), grant(7, 1)},
		Registrations: []*pontoonpb.RegisterSpanRequest{register(7, "a"), register(7, "m"), register(8, "a"), register(9, "a")},
	})
	at := int64(w.seq.current)
	alive := &pontoonpb.RegisterSpanReply{State: pontoonpb.LeaseState_LEASE_ALIVE, Incarnation: 1}
	want := &pontoonpb.LeaseBatchReply{
		Grants:        []*pontoonpb.GrantLeaseReply{{Revision: at}, {Revision: at, Exists: true}, {Revision: at}},
		Registrations: []*pontoonpb.RegisterSpanReply{alive, alive, {}, {State: pontoonpb.LeaseState_LEASE_REVOKING}},
	}
	if !proto.Equal(got, want) {
		t.Errorf("got %v\nwant %v", got, want)
	}
	view := w.sys.leader().host.engine.View()
	defer view.Close()
	stored := 0
	if err := view.ScanSystem(ids.LeaseRecordSpan(7), func(_, _ []byte) bool { stored++; return true }); err != nil || stored != 3 {
		t.Errorf("%d keys are stored for a record and two spans; error %v", stored, err)
	}
	if spans := wire.SpansFromProto(w.mark(7, 1, false).Spans); len(spans) != 2 {
		t.Errorf("the record names %v", spans)
	}
}
