package rangegroup

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// nodeWatcher follows the only range of a pipelineWorld through node claims.
type nodeWatcher struct {
	cursor   nodeclaim.Cursor
	listed   nodeclaim.Range
	revision ids.Revision
	claims   int // that covered the range
}

// claimNode joins an exchange for node claims, and takes a claim as far as it reaches without waiting.
func (w *pipelineWorld) claimNode() {
	w.h.Activity(func(*nodeclaim.Activity) { w.takeNodeClaim(1) })
}

// takeNodeClaim requests a node claim, and adds it to the claims that the world judges.
func (w *pipelineWorld) takeNodeClaim(need ids.Revision) {
	n := &w.watcher
	w.h.AwaitClaim(nodeclaim.Request{Span: ids.UserSpace, Since: n.cursor, Need: need}, func(c *nodeclaim.Claim, err error) {
		if err != nil || !c.Follows(n.cursor) {
			return
		}
		if n.cursor, n.revision = c.Cursor, c.Revision; c.Full() {
			n.listed = nodeclaim.Range{}
		}
		for _, r := range c.Changes {
			n.listed = r
		}
		if n.listed.State != nodeclaim.Uncovered {
			n.claims++
			w.claim = append(w.claim, struct{ c Claim }{Claim{Revision: c.Revision, Index: n.listed.Index}})
		}
	})
}

// stateAfterClaim makes a node claim and returns how it covers the range.
func (w *pipelineWorld) stateAfterClaim() nodeclaim.State {
	w.takeNodeClaim(0)
	w.seq.answer(nil, 100)
	w.r.process(w.g)
	return w.watcher.listed.State
}

// idleLeader returns a world whose leader is covered by node claims, and idle for ConfirmAll.
func idleLeader(t *testing.T) *pipelineWorld {
	w := newPipelineWorld(t, 1)
	w.elect()
	w.confirm()
	w.settle()
	w.confirmMany(1)
	if s := w.stateAfterClaim(); s != nodeclaim.Covered || w.r.idleClaim.Load() == nil {
		t.Fatalf("the state is %d, and the idle claim %v", s, w.r.idleClaim.Load())
	}
	return w
}

func (w *pipelineWorld) send(op proto.Message) {
	w.r.inbox.pushWrite(w.r.propose(op, 1, func(proto.Message, error) {}))
	w.r.process(w.g)
}

// TestNodeClaimNeedsNoTurn: nor does it need an exchange, if the node has had an answer that is new enough.
func TestNodeClaimNeedsNoTurn(t *testing.T) {
	w := idleLeader(t)
	before := w.watcher.claims
	if w.takeNodeClaim(w.seq.current); w.watcher.claims != before+1 || !w.r.inbox.empty() || len(w.seq.joins) > 0 {
		t.Errorf("%d claims, %d joins", w.watcher.claims-before, len(w.seq.joins))
	}
}

// TestNodeClaimAfterWrite: a claim stays below a revision that is allocated, until its entry is applied.
func TestNodeClaimAfterWrite(t *testing.T) {
	w := idleLeader(t)
	before := w.seq.current
	w.send(&pb.PutRequest{Key: []byte("a")})
	w.seq.answer(nil, 1)
	w.claimNode()
	if w.seq.answer(nil, 1); w.watcher.revision != before {
		t.Errorf("the claim reaches %d, want %d", w.watcher.revision, before)
	}
	w.takeNodeClaim(before + 1)
	if w.settle(); w.watcher.revision != before+1 || w.watcher.listed.Index != w.g.last() {
		t.Errorf("the claim is (%d, %d), want (%d, %d)", w.watcher.revision, w.watcher.listed.Index, before+1, w.g.last())
	}
}

// TestNodeClaimDuringTurn: the answer to a write may arrive, and be used for a claim, before the worker has published.
func TestNodeClaimDuringTurn(t *testing.T) {
	w := idleLeader(t)
	before := w.seq.current
	w.seq.joined = func() {
		w.seq.joined = nil
		w.seq.answer(nil, 1)
		w.claimNode()
		w.seq.answer(nil, 1)
	}
	if w.send(&pb.PutRequest{Key: []byte("a")}); w.seq.current == before || w.watcher.revision != before {
		t.Errorf("the claim reaches %d, and the write has got %d", w.watcher.revision, w.seq.current)
	}
}

// TestCommitIsNotLocal: the sequencer is told which revisions other ranges may apply too.
func TestCommitIsNotLocal(t *testing.T) {
	w := idleLeader(t)
	w.send(&pb.PutRequest{Key: []byte("b")})
	put := w.seq.joins[0]
	var token uint64
	w.r.inbox.pushWrite(w.r.propose(prepareOf(1, 1, true, "a"), 1, func(m proto.Message, _ error) {
		token = m.(*pontoonpb.PrepareReply).Token
	}))
	w.settle()
	w.send(commitOf(1, token))
	if commit := w.seq.joins[0]; !put.Local || commit.Want != 1 || commit.Local {
		t.Errorf("the put joins with %+v, and the commit with %+v", put, commit)
	}
}

func TestNodeClaimOfSupersededLeader(t *testing.T) {
	for name, supersede := range map[string]func(*pipelineWorld){
		"a standing":    func(w *pipelineWorld) { w.seq.standings++ },
		"a new session": func(w *pipelineWorld) { w.seq.sessions++ },
		"a new term": func(w *pipelineWorld) {
			w.g.status.Term, w.g.status.Role = w.g.status.Term+1, multiraft.Follower
			w.r.changed(w.g.status)
		},
	} {
		w := idleLeader(t)
		if supersede(w); w.stateAfterClaim() != nodeclaim.Uncovered {
			t.Errorf("after %s, the node claim still covers the range", name)
		}
		w.settle()
		w.confirm()
		if w.settle(); w.stateAfterClaim() == nodeclaim.Uncovered {
			t.Errorf("after %s and an exchange of its own, the range is not covered", name)
		}
	}
}

const manyItems = 5

// confirmMany asks for several claims that share a join, and lets one exchange answer it.
func (w *pipelineWorld) confirmMany(gen uint64) (claims []Claim) {
	items := slices.Repeat([]*pontoonpb.ConfirmItem{{RangeId: 3, Generation: gen}}, manyItems)
	w.h.register(w.r).Seal()
	w.h.ConfirmAll(&pontoonpb.ConfirmCall{Items: items}, func(_ int, c Claim, err error) {
		if err == nil {
			claims = append(claims, c)
		}
	})
	w.seq.answer(nil, 1)
	w.r.process(w.g)
	return claims
}

func TestConfirmAll(t *testing.T) { synctest.Test(t, testConfirmAll) }

func testConfirmAll(t *testing.T) {
	w := idleLeader(t)
	w.seq.current += 10
	if got := w.confirmMany(1); len(got) != manyItems || got[0].Revision != w.seq.current || got[0].Index != w.g.last() {
		t.Errorf("an idle leader claims %v", got)
	}
	if got := w.confirmMany(2); len(got) > 0 {
		t.Errorf("a leader of another generation claims %v", got)
	}
	w.seq.standings++
	if got := w.confirmMany(1); len(got) > 0 || len(w.seq.joins) != 1 {
		t.Errorf("a leader that may be superseded claims %v, and has %d joins of its own", got, len(w.seq.joins))
	}

	w = idleLeader(t)
	w.send(&pb.PutRequest{Key: []byte("a")})
	w.seq.answer(nil, 1)
	if got := w.confirmMany(1); len(got) != manyItems || got[0].Index != w.g.commit+1 {
		t.Errorf("a leader with a write at index %d claims %v", w.g.commit+1, got)
	}
}

// TestConfirmAllUnproven: a reader that proves claims itself is told that it has to.
func TestConfirmAllUnproven(t *testing.T) {
	w := idleLeader(t)
	w.h.register(w.r).Seal()
	items := slices.Repeat([]*pontoonpb.ConfirmItem{{RangeId: 3, Generation: 1}}, manyItems)
	authority, claims := &vouch.Authority{Term: 7}, 0
	w.h.ConfirmAll(&pontoonpb.ConfirmCall{Items: items, OffersProof: true}, func(_ int, c Claim, err error) {
		if claims++; err != nil || c.Unproven != authority {
			t.Errorf("the claim has the authority %v: %v", c.Unproven, err)
		}
	})
	w.seq.joins[0].Done(Answer{Session: 1, Current: w.seq.current, Proof: vouch.Skip(authority)})
	w.h.ConfirmAll(&pontoonpb.ConfirmCall{Items: items}, func(int, Claim, error) {})
	if mode := w.seq.joins[1].Proof; claims != manyItems || mode != exchange.AwaitProof {
		t.Errorf("%d claims; a reader that does not prove them joins in mode %d", claims, mode)
	}
}

// TestNodeClaimDuringSplit: from the append of a split on, keys may have another leader.
func TestNodeClaimDuringSplit(t *testing.T) {
	w := idleLeader(t)
	w.send(&pontoonpb.SplitRequest{Key: ids.UserKey([]byte("m")), NewRange: 9, Generation: 1})
	if w.g.last() == w.g.commit {
		t.Fatal("the split was not appended")
	}
	if w.stateAfterClaim() != nodeclaim.Uncovered {
		t.Error("the node claim covers a range that is giving keys away")
	}
	if got := w.confirmMany(1); len(got) > 0 && got[0].Index < w.g.last() {
		t.Errorf("a leader with a split at index %d claims %v", w.g.last(), got[0])
	}
}

// TestNodeClaimOfLockedRange: a prepared transaction may still commit below the claim's revision.
func TestNodeClaimOfLockedRange(t *testing.T) {
	w := idleLeader(t)
	key := ids.UserKey([]byte("a"))
	w.send(&pontoonpb.PrepareRequest{
		Attempt: attempt(1), Anchor: key, Locks: []*pontoonpb.TxnLock{exclusiveLock(key)},
	})
	w.seq.answer(nil, 1)
	w.r.process(w.g)
	w.commitSome(1)
	for range 3 {
		if w.seq.current++; w.stateAfterClaim() != nodeclaim.Uncovered {
			t.Fatal("the node claim covers a range with an undecided transaction")
		}
	}
}
