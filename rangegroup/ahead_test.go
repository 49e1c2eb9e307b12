package rangegroup

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// rejectedAhead runs a request to its end, and checks that it has failed with the remedy and left no entry.
func (w unprovenWorld) rejectedAhead(t *testing.T, r *pendingRequest) {
	t.Helper()
	entries := len(w.g.log)
	w.exchange()
	w.exchange() // after a proof that the leader has failed
	w.unproven.restore(w.h)
	w.settle()
	if r.err == nil || !strings.Contains(r.err.Error(), "pontoon salvage") || len(w.g.log) != entries || !w.h.ahead.reported.Load() {
		t.Fatalf("%+v; %d new entries; reported: %v", r, len(w.g.log)-entries, w.h.ahead.reported.Load())
	}
}

func prepareOfA() *pontoonpb.PrepareRequest {
	key := ids.UserKey([]byte("a"))
	return &pontoonpb.PrepareRequest{Attempt: attempt(1), Anchor: key, Locks: []*pontoonpb.TxnLock{exclusiveLock(key)}}
}

func TestRangeAheadOfSequencer(t *testing.T) {
	for _, registered := range []bool{false, true} {
		w := newUnprovenWorld(t, registered)
		w.r.applied.MaxRevision = 1000
		w.rejectedAhead(t, w.send(&pb.PutRequest{Key: []byte("a")}))
		w.rejectedAhead(t, w.read(false))
		w.rejectedAhead(t, w.send(prepareOfA()))
	}
}

// Only another participant of the transaction is ahead.
func TestCommitAheadOfSequencer(t *testing.T) {
	w, op := newUnprovenWorld(t, true), prepareOfA()
	prepare := w.send(op)
	w.exchange()
	w.rejectedAhead(t, w.send(&pontoonpb.CommitRequest{
		Attempt: op.Attempt, Anchor: op.Anchor, Token: prepare.resp.(*pontoonpb.PrepareReply).Token, Floor: 1000,
	}))
}

func TestDeposedSequencerIsNotReported(t *testing.T) {
	w := newUnprovenWorld(t, true)
	w.r.applied.MaxRevision = 1000
	read := w.read(false)
	w.exchange()
	w.endProof(false)
	w.seq.current = 1000
	w.exchange()
	w.unproven.restore(w.h)
	if w.settle(); read.claim.Revision != 1000 || w.h.ahead.reported.Load() {
		t.Fatalf("%+v; reported: %v", read, w.h.ahead.reported.Load())
	}
}

// An error stops only the replica, whereas a panic would end the process.
func TestReusedRevisionIsAnError(t *testing.T) {
	w := newUnprovenWorld(t, true)
	w.r.applied.MaxRevision = 1000
	if _, err := w.g.Propose(logentry.Header{Kind: logentry.Writes, First: 7, Last: 7}.Append(nil)); err != nil {
		t.Fatal(err)
	}
	if err := w.r.commitAndApply(w.g, w.g.log[len(w.g.log)-1:]); err == nil || !w.h.ahead.reported.Load() {
		t.Fatalf("%v; reported: %v", err, w.h.ahead.reported.Load())
	}
}
