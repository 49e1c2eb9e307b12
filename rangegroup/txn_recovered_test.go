package rangegroup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// contradicted returns a world whose anchor has committed at one revision, and has told range 4 that it would
// commit above a later one. An anchor can do both if it is rebuilt from a replica with an overwritten log tail.
func contradicted(t *testing.T) (w *stepWorld, committed int64, promised ids.Revision) {
	w = newStepWorld(t)
	pa := w.prepared(3, 1, "a")
	w.prepared(4, 1, "m")
	committed = w.do(3, commitOf(1, pa.Token)).(*pontoonpb.CommitReply).Revision
	w.do(4, putOf("n", "x"))
	promised = w.claim(4).Revision
	w.ranges[1].leader().raiseCommitAfter(wire.AttemptFromProto(attempt(1)), promised)
	return w, committed, promised
}

// TestResolveBelowBound: the participant applies its writes. That is a broken invariant unless a compaction covers
// the commit.
func TestResolveBelowBound(t *testing.T) {
	for _, known := range []bool{true, false} {
		w, committed, promised := contradicted(t)
		core, logs := observer.New(zap.WarnLevel)
		for _, r := range w.ranges[1].replicas {
			r.host.pipelines.Logger = zap.New(core)
		}
		for _, n := range w.nodes {
			if known {
				n.floor = promised
			}
		}
		w.do(4, resolveOf(1, "m", committed))
		if got := w.value(4, "m"); got == "" || w.records(4, storage.KeyedLock) != 0 {
			t.Errorf("m is %q, with %d locks", got, w.records(4, storage.KeyedLock))
		}
		if logs.Len() != 1 || (logs.All()[0].Level == zap.WarnLevel) != known {
			t.Errorf("compaction known: %v; the log has %v", known, logs.All())
		}
	}
}

// TestResolveAfterRecoveryAndElection: the promise was in the memory of the participant's previous leader, and
// its replicas have adopted it. They apply the commit and survive, whether they know of the compaction or not.
func TestResolveAfterRecoveryAndElection(t *testing.T) {
	for _, known := range []bool{true, false} {
		w, committed, promised := contradicted(t)
		w.do(4, putOf("n", "y"))
		core, logs := observer.New(zap.WarnLevel)
		for _, r := range w.ranges[1].replicas {
			r.log = zap.New(core)
		}
		for _, n := range w.nodes {
			if known {
				n.floor = promised
			}
		}
		w.elect(w.ranges[1], 1-w.ranges[1].real)
		w.pump()
		w.do(4, resolveOf(1, "m", committed))
		if got := w.value(4, "m"); got == "" || w.records(4, storage.KeyedLock) != 0 {
			t.Errorf("m is %q, with %d locks", got, w.records(4, storage.KeyedLock))
		}
		if logs.Len() == 0 || (logs.All()[0].Level == zap.WarnLevel) != known {
			t.Errorf("compaction known: %v; the log has %v", known, logs.All())
		}
	}
}

// TestAuthFenceTravelsWithOutcome: only the anchor's first leader has heard of a revocation. The participant's log must still
// have it, or a recovery from that log would keep writes that are newer than the surviving users.
func TestAuthFenceTravelsWithOutcome(t *testing.T) {
	const fence = 7
	w := newStepWorld(t)
	hear := func(bar uint64) {
		for _, n := range w.nodes {
			n.authBar = bar
		}
	}
	token := w.prepared(3, 1, "a").Token
	w.prepared(4, 1, "m")
	commit := w.start(3, commitOf(1, token))
	for _, r := range w.ranges[0].replicas {
		r.process()
	}
	hear(fence) // with the revision
	w.pump()
	committed := w.answered(commit).(*pontoonpb.CommitReply)
	hear(0)
	w.elect(w.ranges[0], 1-w.ranges[0].real)
	w.pump()
	queried := w.do(3, queryOf(1, true)).(*pontoonpb.QueryReply)
	if committed.AuthFence != fence || queried.AuthFence != fence {
		t.Errorf("the anchor reports the fence %d, and its next leader %d, want %d", committed.AuthFence, queried.AuthFence, fence)
	}

	resolve := resolveOf(1, "m", committed.Revision)
	resolve.AuthFence = fence
	w.do(4, resolve)
	if got := w.ranges[1].leader().applied.AuthFence; got != fence || w.value(4, "m") == "" {
		t.Errorf("the participant has the fence %d and the value %q", got, w.value(4, "m"))
	}
}
