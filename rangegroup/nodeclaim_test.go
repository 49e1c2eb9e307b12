package rangegroup

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/nodeclaim"
	"github.com/pontoon-kv/pontoon/multiraft"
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
