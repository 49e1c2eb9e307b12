package rangegroup

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// volatile prepares attempt 1 with a volatile lock: an exclusive one on a in range 3, or a shared one on m in range 4.
func (w *stepWorld) volatile(r int) *pontoonpb.PrepareReply {
	op := prepareOf(1, 1, r == 3, map[int]string{3: "a", 4: "m"}[r])
	op.Volatile = true
	return w.do(r, op).(*pontoonpb.PrepareReply)
}

// comparing prepares attempt 1, which compares m and writes a, and returns its Commit.
func (w *stepWorld) comparing() *pontoonpb.CommitRequest {
	op := commitOf(1, w.volatile(3).Token)
	op.Effects, op.Holders = op.Effects[:1], []*pontoonpb.LockHolder{w.volatile(4).Holder}
	return op
}

func (w *stepWorld) entries() uint64 {
	return w.ranges[0].leader().g.last() + w.ranges[1].leader().g.last()
}

func (w *stepWorld) replaceLeader(r int) {
	w.elect(w.ranges[r-3], 1-w.ranges[r-3].real)
	w.pump()
}

func TestVolatileLocksNeedOneEntry(t *testing.T) {
	w := newStepWorld(t)
	w.do(3, putOf("b", "shows the quorum"))
	before := w.entries()
	commit := w.comparing()
	put := w.begins(4, putOf("m", "later"))
	if w.ranges[0].leader().lead.pipeline.Drained() || w.ranges[1].leader().lead.pipeline.Drained() {
		t.Error("a range may split although it has a lock")
	}
	reply := w.do(3, commit).(*pontoonpb.CommitReply)
	w.expect("COMMITTED", reply)
	if n := w.entries() - before; n != 1 || put.answers > 0 {
		t.Errorf("%d log entries, and %d responses to a put of the compared key; want 1 and 0", n, put.answers)
	}
	w.do(4, &pontoonpb.ResolveRequest{Attempt: attempt(1), Span: keys("m")[0], Commit: true, Revision: reply.Revision})
	w.answered(put)
}

func TestIdleAnchorProvesItsQuorum(t *testing.T) {
	w := newStepWorld(t)
	w.do(3, putOf("b", "x"))
	w.later(time.Second)
	before := w.entries()
	if w.comparing(); w.entries() != before+1 {
		t.Errorf("%d log entries, want one at the anchor", w.entries()-before)
	}
}

func TestAnchorLosesVolatileLocks(t *testing.T) {
	w := newStepWorld(t)
	commit := w.comparing()
	w.replaceLeader(3)
	w.do(3, putOf("a", "not blocked"))
	w.expect("UNKNOWN", w.do(3, commit))
}

// The compared key changes under a new leader. The attempt aborts, and a put in the batch behind it skips no revision.
func TestComparedRangeLosesVolatileLocks(t *testing.T) {
	w := newStepWorld(t)
	anchor := w.ranges[0].leader()
	anchor.host.pipelines.BatchMin[1] = 1
	op := w.comparing()
	w.replaceLeader(4)
	changed := w.do(4, putOf("m", "changed")).(*pb.PutResponse).Header.Revision
	commit := w.start(3, op)
	anchor.process()
	next := w.do(3, putOf("b", "behind")).(*pb.PutResponse).Header.Revision
	if w.expect("ABORTED", w.answered(commit)); next != changed+1 {
		t.Errorf("revision %d follows %d", next, changed)
	}
}

func TestFinishChecksVolatileLocks(t *testing.T) {
	for _, lost := range []bool{false, true} {
		w := newStepWorld(t)
		op := w.comparing()
		if lost {
			w.replaceLeader(4)
		}
		w.do(4, putOf("n", "registers the leader"))
		finish := &pontoonpb.FinishRequest{Attempt: op.Attempt, Anchor: op.Anchor, Token: op.Token, Holders: op.Holders}
		if reply := w.do(3, finish).(*pontoonpb.FinishReply); (reply.Revision == 0) != lost {
			t.Errorf("lost is %t: %v", lost, reply)
		}
	}
}

func TestSpanDeletionNeedsLoggedLocks(t *testing.T) {
	w := newStepWorld(t)
	op := w.comparing()
	op.Effects = []*pontoonpb.Effects{{Span: keys("a")[0], Deletes: []*pontoonpb.SpanDelete{{Span: keys("a")[0], Count: 1}}}}
	w.expect("ABORTED", w.do(3, op))
}

// The outcome of a batch keeps its range from splitting until it is resolved. That of a single transaction does not.
func TestBatchOutcomeBlocksSplits(t *testing.T) {
	for _, shared := range []bool{false, true} {
		w := newStepWorld(t)
		op := commitOf(1, w.volatile(3).Token)
		op.Shared = shared
		w.do(3, op)
		w.replaceLeader(3)
		w.claim(3)
		pl := w.ranges[0].leader().lead.pipeline
		if pl.Drained() == shared || pl.Stuck(stuckLockAge) != shared {
			t.Errorf("shared is %t: drained is %t, and stuck is %t", shared, pl.Drained(), pl.Stuck(stuckLockAge))
		}
		if w.do(3, &pontoonpb.QueryRequest{Attempt: op.Attempt, Anchor: op.Anchor, Resolved: true}); !pl.Drained() {
			t.Error("a resolved outcome blocks splits")
		}
	}
}

func TestForgetSharesNextEntry(t *testing.T) {
	for name, next := range map[string]func(*stepWorld){
		"a put":         func(w *stepWorld) { w.do(3, putOf("b", "x")) },
		"an idle range": func(w *stepWorld) { w.later(time.Second) },
	} {
		w := newStepWorld(t)
		w.do(3, w.comparing())
		w.ranges[0].leader().host.pipelines.CleanupDelay = time.Millisecond
		before := w.entries()
		w.do(3, &pontoonpb.ForgetRequest{Attempt: attempt(1), Anchor: ids.UserKey([]byte("a"))})
		if next(w); w.entries() != before+1 || w.records(3, storage.KeyedOutcome) != 0 {
			t.Errorf("%s: %d entries and %d outcomes, want 1 and 0", name, w.entries()-before, w.records(3, storage.KeyedOutcome))
		}
	}
}

// staged prepares m with a staged value, and returns the Resolve that refers to it.
func (w *stepWorld) staged() *pontoonpb.ResolveRequest {
	prepare := prepareOf(1, 1, true, "m")
	prepare.Staged = [][]byte{[]byte("unused"), []byte("staged")}
	w.do(4, prepare)
	op := resolveOf(1, "m", w.do(3, commitOf(1, w.volatile(3).Token)).(*pontoonpb.CommitReply).Revision)
	op.Effects.Writes[0].Value, op.Effects.Writes[0].Staged = nil, 2
	return op
}

func TestStagedValueSurvivesLeaderChange(t *testing.T) {
	w := newStepWorld(t)
	op := w.staged()
	w.replaceLeader(4)
	if w.do(4, op); w.value(4, "m") != fmt.Sprint("staged@", op.Revision) {
		t.Errorf("m is %q", w.value(4, "m"))
	}
}

func TestLostStagedValueQuarantines(t *testing.T) {
	w := newStepWorld(t)
	op, r := w.staged(), w.ranges[1].leader()
	ws, b := storage.NewWriteSet(), r.host.engine.NewBatch()
	defer b.Close()
	ws.DeleteKeyed(storage.KeyedLock, ids.UserKey([]byte("m")), wire.AttemptFromProto(op.Attempt).Append(nil))
	w.check(b.ApplyWrites(ws.Bytes()))
	w.check(b.Commit(false))
	w.start(4, op)
	w.do(4, putOf("n", "in the same entry"))
	if stored, _ := r.host.engine.Quarantined(r.id, r.replica); !stored || !r.quarantined.Load() || w.value(4, "n") == "" {
		t.Errorf("quarantined is %t, and %t on disk; n is %q", r.quarantined.Load(), stored, w.value(4, "n"))
	}
}
