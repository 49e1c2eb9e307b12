package rangegroup

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/vouch"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// nodeWatcher follows the only range of a pipelineWorld through node claims.
type nodeWatcher struct {
	cursor nodeclaim.Cursor
	listed nodeclaim.Range
	claims int // that covered the range
}

// claimNode requests a node claim, and adds it to the claims that the world judges.
func (w *pipelineWorld) claimNode() {
	n := &w.watcher
	w.h.ClaimNode(ids.UserSpace, n.cursor, true, func(c *nodeclaim.Claim, err error) {
		if err != nil || !c.Follows(n.cursor) {
			return
		}
		if n.cursor = c.Cursor; c.Full() {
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
	w.claimNode()
	w.seq.answer(nil, 100)
	w.r.process(w.g)
	return w.watcher.listed.State
}

// idleLeader returns a world whose leader is idle for node claims.
func idleLeader(t *testing.T) *pipelineWorld {
	w := newPipelineWorld(t, 1)
	w.elect()
	w.confirm()
	w.settle()
	if first, second := w.stateAfterClaim(), w.stateAfterClaim(); first != nodeclaim.Busy || second != nodeclaim.Idle {
		t.Fatalf("the states are %d and %d, want busy and then idle", first, second)
	}
	return w
}

func (w *pipelineWorld) send(op proto.Message) {
	w.r.inbox.pushWrite(w.r.propose(op, 1, func(proto.Message, error) {}))
	w.r.process(w.g)
}

func TestIdleLeaderNeedsNoTurn(t *testing.T) {
	w := idleLeader(t)
	before := w.watcher.claims
	w.claimNode()
	w.seq.answer(nil, 1)
	if w.watcher.claims != before+1 || !w.r.inbox.empty() {
		t.Error("the node claim waits for the worker of an idle leader")
	}
}

// TestNodeClaimAfterWrite: a revision that is allocated but not appended yet is covered by the claim's index.
func TestNodeClaimAfterWrite(t *testing.T) {
	w := idleLeader(t)
	w.send(&pb.PutRequest{Key: []byte("a")})
	w.seq.answer(nil, 1)
	if s := w.stateAfterClaim(); s != nodeclaim.Busy || w.watcher.listed.Index != w.g.last() {
		t.Errorf("state %d at index %d, want busy at %d", s, w.watcher.listed.Index, w.g.last())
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
	w.h.mu.replicas = map[ids.RangeID]*Replica{3: w.r}
	w.h.ConfirmAll(items, false, func(_ int, c Claim, err error) {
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
	w.h.mu.replicas = map[ids.RangeID]*Replica{3: w.r}
	items := slices.Repeat([]*pontoonpb.ConfirmItem{{RangeId: 3, Generation: 1}}, manyItems)
	authority, claims := &vouch.Authority{Term: 7}, 0
	w.h.ConfirmAll(items, true, func(_ int, c Claim, err error) {
		if claims++; err != nil || c.Unproven != authority {
			t.Errorf("the claim has the authority %v: %v", c.Unproven, err)
		}
	})
	w.seq.joins[0].Done(Answer{Session: 1, Current: w.seq.current, Proof: vouch.Skip(authority)})
	w.h.ConfirmAll(items, false, func(int, Claim, error) {})
	if mode := w.seq.joins[1].Proof; claims != manyItems || mode != sequencer.AwaitProof {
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
