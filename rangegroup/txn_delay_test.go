package rangegroup

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// busyCommit commits a transaction whose Prepare in range 4 follows another entry after some time. It returns a Resolve
// that may wait.
func (w *stepWorld) busyCommit(gap time.Duration) *pontoonpb.ResolveRequest {
	w.do(4, putOf("n", "earlier"))
	w.later(gap)
	op := w.committedAt()
	op.MayWait = true
	return op
}

// delayed sends a step, and fails the test unless it waits.
func (w *stepWorld) delayed(r int, op proto.Message) *pending {
	w.t.Helper()
	p := w.begins(r, op)
	if w.later(100 * time.Millisecond); p.answers > 0 {
		w.t.Fatalf("the step did not wait: %v", p.err)
	}
	return p
}

func volatilePrepareOf(n uint64, key string) *pontoonpb.PrepareRequest {
	op := prepareOf(n, int64(n), false, key)
	op.Volatile = true
	return op
}

// A delayed Resolve shares the next entry, but never holds up another request, and never waits for long.
func TestResolveDelayEnds(t *testing.T) {
	for name, next := range map[string]func(w *stepWorld, committed ids.Revision){
		"another write":    func(w *stepWorld, _ ids.Revision) { w.do(4, putOf("n", "x")) },
		"a write of a key": func(w *stepWorld, _ ids.Revision) { w.do(4, putOf("m", "x")) },
		"a lock waiter":    func(w *stepWorld, _ ids.Revision) { w.do(4, volatilePrepareOf(2, "m")) },
		"a reader":         func(w *stepWorld, at ids.Revision) { w.do(4, settleOf(at, "m")) },
		"a Yield":          func(w *stepWorld, _ ids.Revision) { w.do(4, &pontoonpb.YieldRequest{Attempt: attempt(1)}) },
		"recovery":         func(w *stepWorld, at ids.Revision) { w.do(4, resolveOf(1, "m", int64(at))) },
		"time":             func(w *stepWorld, _ ids.Revision) { w.later(150 * time.Millisecond) },
		"a split": func(w *stepWorld, _ ids.Revision) {
			w.start(4, &pontoonpb.SplitRequest{Key: ids.UserKey([]byte("n")), NewRange: 9, Generation: 1})
			leader := w.ranges[1].leader()
			leader.process()
			leader.lead.change = nil // this world cannot apply it
			w.pump()
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newStepWorld(t)
			op := w.busyCommit(0)
			resolve := w.delayed(4, op)
			before := w.ranges[1].leader().applied.Index
			next(w, ids.Revision(op.Revision))
			w.answered(resolve)
			if entries := w.ranges[1].leader().applied.Index - before; entries != 1 {
				t.Errorf("%d entries, want 1", entries)
			}
		})
	}
}

// Another coordinator's batch must not leave out a member for the lock of a transaction that has been acknowledged.
func TestDelayedLockIsNotSkipped(t *testing.T) {
	w := newStepWorld(t)
	resolve := w.delayed(4, w.busyCommit(0))
	op := volatilePrepareOf(2, "m")
	op.Attempt.Node++
	op.Optional = []uint32{0}
	if reply := w.do(4, op).(*pontoonpb.PrepareReply); len(reply.Skipped) > 0 {
		t.Error("the Prepare has skipped the lock")
	}
	w.answered(resolve)
}

// Claims and volatile locks of other keys need no entry, so they do not end the delay.
func TestResolveDelayContinues(t *testing.T) {
	w := newStepWorld(t)
	resolve := w.delayed(4, w.busyCommit(0))
	w.claim(4)
	w.do(4, volatilePrepareOf(2, "n"))
	w.do(4, resolveOf(2, "n", 0))
	if resolve.answers > 0 {
		t.Error("the Resolve got an entry of its own")
	}
}

// Large batches take long, so the entries of their ranges are far apart. But each batch follows the previous one's Resolve at once.
func TestResolveOfSlowBatchIsDelayed(t *testing.T) {
	for pause, want := range map[time.Duration]bool{time.Millisecond: true, 300 * time.Millisecond: false} {
		w := newStepWorld(t)
		w.prepared(4, 2, "n")
		w.later(time.Second)
		w.do(4, resolveOf(2, "n", 0))
		w.later(pause)
		op := w.committedAt()
		op.MayWait = true
		w.later(time.Second)
		resolve := w.begins(4, op)
		w.later(100 * time.Millisecond)
		if delayed := resolve.answers == 0; delayed != want {
			t.Errorf("after a pause of %v: delayed %v, want %v", pause, delayed, want)
		}
	}
}

// Transactions that only read a range add no entries, however often they come.
func TestReadsDoNotDelayResolve(t *testing.T) {
	w := newStepWorld(t)
	w.do(4, volatilePrepareOf(2, "n"))
	w.do(4, resolveOf(2, "n", 0))
	op := w.committedAt()
	op.MayWait = true
	w.do(4, op)
}

func TestResolveIsNotDelayed(t *testing.T) {
	for _, test := range []struct {
		name   string
		gap    time.Duration
		before func(*stepWorld, *pontoonpb.ResolveRequest)
	}{
		{"rare entries", 300 * time.Millisecond, func(*stepWorld, *pontoonpb.ResolveRequest) {}},
		{"the sender waits", 0, func(_ *stepWorld, op *pontoonpb.ResolveRequest) { op.MayWait = false }},
		{"an abort", 0, func(_ *stepWorld, op *pontoonpb.ResolveRequest) { op.Commit = false }},
		{"a repetition", 0, func(w *stepWorld, op *pontoonpb.ResolveRequest) { w.do(4, resolveOf(1, "m", op.Revision)) }},
		{"a lock waiter", 0, func(w *stepWorld, _ *pontoonpb.ResolveRequest) { w.begins(4, putOf("m", "x")) }},
		{"an early Yield", 0, func(w *stepWorld, _ *pontoonpb.ResolveRequest) {
			w.do(4, &pontoonpb.YieldRequest{Attempt: attempt(1)})
		}},
		{"a remote watcher", 0, func(w *stepWorld, _ *pontoonpb.ResolveRequest) {
			leader := w.ranges[1].leader()
			leader.feeds.watchedUntil.Store(int64(leader.host.clock.Now() + time.Hour))
		}},
		{"a local watcher", 0, func(w *stepWorld, _ *pontoonpb.ResolveRequest) {
			var sink FeedSink = &recorder{got: map[string]bool{}}
			feeds := &w.ranges[1].leader().feeds
			feeds.mu.subs = append(feeds.mu.subs, &sink)
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			w := newStepWorld(t)
			op := w.busyCommit(test.gap)
			test.before(w, op)
			w.do(4, op)
		})
	}
}

// A delayed Resolve fails with its leader, so that the coordinator sends it to the next one.
func TestDelayedResolveFailsWithLeader(t *testing.T) {
	w := newStepWorld(t)
	resolve := w.delayed(4, w.busyCommit(0))
	leader := w.ranges[1].leader()
	leader.fence(leader.notLeader())
	if resolve.answers != 1 || !errors.As(resolve.err, new(*ids.NotLeaderError)) {
		t.Errorf("%d responses, error %v", resolve.answers, resolve.err)
	}
}

// A range that waits to change reports its unresolved batches, because other ranges may be delaying their Resolves.
func TestChangeHurriesBatches(t *testing.T) {
	for _, shared := range []bool{false, true} {
		w := newStepWorld(t)
		commit := commitOf(1, w.prepared(3, 1, "a").Token)
		commit.Shared = shared
		w.do(3, commit)
		pipeline := w.ranges[0].leader().lead.pipeline
		pipeline.Drain()
		pipeline.Drain()
		hurried := slices.DeleteFunc(w.unforg, func(u Unforgotten) bool { return !u.Awaited })
		if shared && len(hurried) != 1 || !shared && len(hurried) > 0 {
			t.Errorf("shared %v: reported %+v", shared, hurried)
		}
	}
}

// The Forget of a batch shares the next entry too.
func TestForgetOfBatchIsDelayed(t *testing.T) {
	w := newStepWorld(t)
	commit := commitOf(1, w.prepared(3, 1, "a").Token)
	commit.Shared = true
	w.do(3, commit)
	forget := w.delayed(3, &pontoonpb.ForgetRequest{Attempt: attempt(1), Anchor: commit.Anchor})
	w.do(3, putOf("b", "x"))
	w.answered(forget)
}

// A range that waits to change takes no new locks. Otherwise transactions that overlap would keep it locked forever.
func TestChangeRefusesNewLocks(t *testing.T) {
	w := newStepWorld(t)
	w.prepared(4, 1, "m")
	w.begins(4, &pontoonpb.SplitRequest{Key: ids.UserKey([]byte("n")), NewRange: 9, Generation: 1})
	if reply := w.do(4, prepareOf(2, 2, true, "n")).(*pontoonpb.PrepareReply); !reply.Refused {
		t.Error("the Prepare has got its lock")
	}
}
