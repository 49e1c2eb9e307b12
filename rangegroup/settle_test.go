package rangegroup

import (
	"errors"
	"fmt"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
)

// commitWithLockLeft commits a transaction at its anchor. Range 4 still has its lock on m.
func (w *stepWorld) commitWithLockLeft() (revision int64) {
	w.t.Helper()
	anchor := w.prepared(3, 1, "a")
	w.prepared(4, 1, "m")
	return w.do(3, commitOf(1, anchor.Token)).(*pontoonpb.CommitReply).Revision
}

// resolveAtSuccessor deposes the leader of range 4 without telling it. Its successor resolves the transaction of
// commitWithLockLeft. The anchor then forgets the outcome, so that it answers later queries with an abort.
func (w *stepWorld) resolveAtSuccessor(revision int64) {
	w.t.Helper()
	sr := w.ranges[1]
	w.elect(sr, 1-sr.real)
	w.pump()
	w.do(4, resolveOf(1, "m", revision))
	w.do(3, &pontoonpb.ForgetRequest{Attempt: attempt(1), Anchor: ids.UserKey([]byte("a"))})
	w.expect("ABORTED", w.do(3, queryOf(1, true)))
}

// A deposed leader has a Settle at its claim, while its successor resolves the lock. The old leader's log ends before
// the successor's Resolve, so any index that it returned would let the reader miss the write. The reader has to retry,
// whatever the anchor has told the old leader.
func TestSettleAtDeposedLeaderIsRetried(t *testing.T) {
	for _, arrives := range []string{"before the election", "after the election"} {
		for _, told := range []string{"nothing", "commit", "abort"} {
			t.Run(fmt.Sprintf("arrives %s, told %s", arrives, told), func(t *testing.T) {
				w := newStepWorld(t)
				old := w.ranges[1].leader()
				revision := w.commitWithLockLeft()
				request := settleOf(w.claim(4).Revision, "m")

				var settle *pending
				if arrives == "before the election" {
					settle = w.begins(4, request)
					w.resolveAtSuccessor(revision)
				} else {
					w.resolveAtSuccessor(revision)
					settle = w.submitTo(old, request)
				}
				switch told {
				case "commit":
					w.submitTo(old, resolveOf(1, "m", revision))
				case "abort":
					w.submitTo(old, resolveOf(1, "m", 0))
				}
				w.pump()
				if settle.answers > 0 && settle.err == nil {
					t.Fatalf("the deposed leader has settled the lock: %v", settle.m)
				}

				w.learn(w.ranges[1], old)
				w.pump()
				if settle.answers != 1 || !errors.As(settle.err, new(*ids.NotLeaderError)) {
					t.Fatalf("%d answers, error %v; want a redirection", settle.answers, settle.err)
				}
				if retry := w.claim(4); int64(retry.Safe()) < revision {
					t.Errorf("the successor claims %+v, want revision %d", retry, revision)
				}
				if got, want := w.value(4, "m"), fmt.Sprint("t1@", revision); got != want {
					t.Errorf("m is %s, want %s", got, want)
				}
			})
		}
	}
}

// A claim lists the locks of the moment when the sequencer's response arrives. By then, the leader may have been
// deposed, and told that a forgotten commit was aborted.
func TestLateClaimKeepsLockOfUncommittedAbort(t *testing.T) {
	w := newStepWorld(t)
	old, node := w.ranges[1].leader(), w.nodes[w.ranges[1].real]
	revision := w.commitWithLockLeft()

	var claim *Claim
	old.inbox.push(event{confirm: &pipeline.Confirmation{Generation: 1, Done: func(c Claim, _ error) { claim = &c }}})
	old.process()
	node.exchange(10)
	delayed := node.delivered
	node.delivered = nil

	w.resolveAtSuccessor(revision)
	w.submitTo(old, resolveOf(1, "m", 0))
	w.pump()
	node.delivered = delayed
	w.pump()
	if claim == nil || int64(claim.Revision) < revision {
		t.Fatalf("claim %+v, want one at revision %d", claim, revision)
	}
	if int64(claim.Safe()) >= revision {
		t.Errorf("claim %+v covers the transaction at revision %d", claim, revision)
	}
}

// A Commit that deletes a span leaves the anchor's own lock to a Resolve. If a successor applies that, the deposed leader
// can be told to forget the outcome, and then abort the attempt itself. That must not release its readers.
func TestDeposedAnchorKeepsLockOfForgottenCommit(t *testing.T) {
	w := newStepWorld(t)
	sr := w.ranges[0]
	old := sr.leader()
	w.do(3, putOf("a", "old"))
	deletion := &pontoonpb.Effects{Span: keys("a")[0], Deletes: []*pontoonpb.SpanDelete{{Span: keys("a")[0], Count: 1}}}
	commit := commitOf(1, w.prepared(3, 1, "a").Token)
	commit.Effects = []*pontoonpb.Effects{deletion}
	revision := w.do(3, commit).(*pontoonpb.CommitReply).Revision
	claim := w.claim(3)
	if len(claim.Locked) != 1 || int64(claim.Revision) < revision {
		t.Fatalf("claim %+v, want one with the lock, at revision %d", claim, revision)
	}

	w.elect(sr, 1-sr.real)
	w.pump()
	resolve := resolveOf(1, "a", revision)
	resolve.Effects = deletion
	w.do(3, resolve)
	w.submitTo(old, &pontoonpb.ForgetRequest{Attempt: attempt(1), Anchor: commit.Anchor})
	w.pump()
	w.submitTo(old, queryOf(1, true))
	w.pump()
	if old.lead.pipeline.Last() != claim.Index+2 {
		t.Fatal("the deposed leader has not appended the Forget and the abort")
	}

	settle := w.submitTo(old, settleOf(claim.Revision, "a"))
	w.pump()
	if settle.answers > 0 && settle.err == nil {
		t.Fatalf("the deposed leader has settled the lock: %v", settle.m)
	}
	w.learn(sr, old)
	w.pump()
	if settle.answers != 1 || !errors.As(settle.err, new(*ids.NotLeaderError)) {
		t.Errorf("%d answers, error %v; want a redirection", settle.answers, settle.err)
	}
}

// A Settle at a leader with quorum is released when the anchor's abort is committed.
func TestSettleWaitsForAbortAtAnchor(t *testing.T) {
	w := newStepWorld(t)
	w.prepared(3, 1, "a")
	w.do(3, putOf("b", "x"))
	settle := w.begins(3, settleOf(w.claim(3).Revision, "a"))
	if settle.answers > 0 {
		t.Fatalf("settled an undecided transaction: %v, error %v", settle.m, settle.err)
	}
	w.expect("ABORTED", w.do(3, queryOf(1, true)))
	w.answered(settle)
	if claim := w.claim(3); len(claim.Locked) > 0 {
		t.Errorf("claim %+v still lists the lock", claim)
	}
}

// A Settle needs an exchange only if its revision is above the leader's claims.
func TestSettleAtClaimNeedsNoExchange(t *testing.T) {
	w := newStepWorld(t)
	leader, node := w.ranges[1].leader(), w.nodes[w.ranges[1].real]
	revision := w.commitWithLockLeft()
	claimed := w.claim(4).Revision
	w.do(4, resolveOf(1, "m", revision))
	w.do(3, putOf("b", "x"))

	for _, at := range []ids.Revision{claimed - 1, claimed} {
		settle := w.start(4, settleOf(at, "m"))
		leader.process()
		reply := w.answered(settle).(*pontoonpb.SettleReply)
		if reply.Index != leader.g.last() || len(node.joins) > 0 {
			t.Errorf("at %d: %v after %d requests to the sequencer; want index %d, and none", at, reply, len(node.joins), leader.g.last())
		}
	}

	settle := w.start(4, settleOf(claimed+1, "m"))
	leader.process()
	if settle.answers > 0 {
		t.Fatalf("settled above the claim without an exchange: %v, error %v", settle.m, settle.err)
	}
	w.answeredBy(settle)
}

// A deposed leader may settle at its claim, because whatever its successor prepares commits above that.
func TestDeposedLeaderSettlesAtItsClaim(t *testing.T) {
	w := newStepWorld(t)
	sr := w.ranges[1]
	old := sr.leader()
	w.do(3, putOf("b", "x"))
	claimed := w.claim(4).Revision
	w.elect(sr, 1-sr.real)
	w.pump()
	revision := w.commitWithLockLeft()

	w.answeredBy(w.submitTo(old, settleOf(claimed, "m")))
	if revision <= int64(claimed) {
		t.Errorf("the transaction has committed at %d, but m was settled at %d", revision, claimed)
	}
}
