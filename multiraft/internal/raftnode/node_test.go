package raftnode

import (
	"io"
	"log"
	"math"
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// testNode is replica 1. Its log starts after entry 10 of term 1, and the test plays the other replicas.
type testNode struct {
	Node
	dead    uint64
	toApply []*raftpb.Message
}

func newNode(t *testing.T, voters ...uint64) *testNode {
	s := &storage.RangeState{
		Descriptor: &ids.Descriptor{}, ConfState: &raftpb.ConfState{Voters: voters}, Truncated: storage.EntryID{Term: 1, Index: 10},
	}
	l, n := raftlog.New(nil, s, nil), &testNode{}
	l.Applied = s.Truncated
	n.Node = New(Config{
		ID: 1, ElectionTicks: 10, Log: l, Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
		Alive: func(id uint64) bool { return id != n.dead },
	})
	if err := n.Start(&raftpb.HardState{Term: new(uint64(1)), Commit: new(uint64(10))}); err != nil {
		t.Fatal(err)
	}
	return n
}

// newLeader returns the leader of term 2. Only it has its first entry, 11.
func newLeader(t *testing.T, voters ...uint64) *testNode {
	n := newNode(t, voters...)
	_ = n.Campaign()
	n.drain()
	n.receive(raftpb.MsgPreVoteResp, 2, 0)
	n.receive(raftpb.MsgVoteResp, 2, 0)
	if !n.Leads(2) || n.Leads(1) || n.Soft.Lead != 1 {
		t.Fatalf("not the leader of term 2: %+v", n.BasicStatus())
	}
	return n
}

// receive steps a message of term 2.
func (n *testNode) receive(typ raftpb.MessageType, from, index uint64) {
	n.Step(&raftpb.Message{Type: &typ, From: &from, To: new(uint64(1)), Term: new(uint64(2)), Index: &index})
	n.drain()
}

// drain completes all appends. Committed entries wait for apply.
func (n *testNode) drain() {
	for n.HasReady() {
		for _, m := range n.TakeReady() {
			switch m.GetType() {
			case raftpb.MsgStorageAppend:
				if len(m.GetEntries()) > 0 {
					n.cfg.Log.Append(m.GetEntries())
				}
				n.complete(m)
			case raftpb.MsgStorageApply:
				n.toApply = append(n.toApply, m)
			}
		}
	}
}

func (n *testNode) complete(m *raftpb.Message) {
	for _, r := range m.GetResponses() {
		if r.GetTo() == 1 {
			n.Step(r)
		}
	}
}

func (n *testNode) apply() {
	for _, m := range n.toApply {
		n.cfg.Log.Applied.Index += uint64(len(m.GetEntries()))
		n.complete(m)
	}
	n.toApply = nil
}

func expect[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestProgress(t *testing.T) {
	n, all := newLeader(t, 1, 2, 3), func(uint64) bool { return true }
	expect(t, "missing before the own write", n.AcksMissing(11, true), 2)
	expect(t, "missing after it", n.AcksMissing(11, false), 1)
	n.receive(raftpb.MsgAppResp, 2, 11)
	n.apply()
	expect(t, "caught up with a lagging replica", n.CaughtUp(11), false)
	expect(t, "match with a lagging replica", n.LowestMatch(all), 0)
	expect(t, "match without responses", n.LowestMatch(func(uint64) bool { return false }), math.MaxUint64)

	n.dead = 3
	expect(t, "caught up with a dead replica", n.CaughtUp(11), true)
	expect(t, "match with a dead replica", n.LowestMatch(all), 11)
	expect(t, "replicated with a dead replica", n.Replicated(), 0)
	n.receive(raftpb.MsgAppResp, 3, 11)
	expect(t, "replicated", n.Replicated(), 11)
}

func TestYieldRotatesAmongEquals(t *testing.T) {
	n := newLeader(t, 1, 2, 3)
	n.receive(raftpb.MsgAppResp, 3, 11)
	expect(t, "the longest log", n.Successor(), 3)
	n.dead = 3
	expect(t, "the longest live log", n.Successor(), 2)
	n.dead = 0
	n.receive(raftpb.MsgAppResp, 2, 11)
	n.Yield()
	n.Yield() // a transfer is in progress
	expect(t, "transferee", n.BasicStatus().LeadTransferee, 2)
	expect(t, "transferring", n.Transferring, true)
	expect(t, "the next successor", n.Successor(), 3)
}

func TestTimeoutNowWaitsForApply(t *testing.T) {
	n, from, term := newNode(t, 1, 2, 3), new(uint64(2)), new(uint64(2))
	n.Step(&raftpb.Message{
		Type: raftpb.MsgApp.Enum(), From: from, Term: term, Index: new(uint64(10)), LogTerm: new(uint64(1)), Commit: new(uint64(11)),
		Entries: []*raftpb.Entry{{Type: raftpb.EntryConfChangeV2.Enum(), Term: term, Index: new(uint64(11))}},
	})
	n.drain()
	m := &raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), From: from, Term: term}
	n.Step(m)
	n.RememberTimeoutNow(m)
	expect(t, "repeated before apply", n.RepeatTimeoutNow(), false)
	n.apply()
	expect(t, "repeated after apply", n.RepeatTimeoutNow(), true)
	expect(t, "role", n.BasicStatus().RaftState, raft.StateCandidate)
	n.RememberTimeoutNow(m)
	expect(t, "repeated in a later term", n.RepeatTimeoutNow(), false)
}

func TestReadOfLastVoter(t *testing.T) {
	n := newLeader(t, 1, 2)
	n.receive(raftpb.MsgAppResp, 2, 11)
	n.ReadIndex("read", 2)
	n.drain()
	expect(t, "a result without a quorum", n.HasReadStates(), false)
	n.cfg.Log.Conf = n.ApplyConfChange(&raftpb.ConfChange{Type: raftpb.ConfChangeRemoveNode.Enum(), NodeId: new(uint64(2))})
	n.RepeatReadsIfAlone()
	n.drain()
	expect(t, "results", len(n.TakeReadStates()), 1)
	expect(t, "valid in another term", n.FinishRead("read", 3), false)
	expect(t, "valid", n.FinishRead("read", 2), true)
	expect(t, "still in flight", n.Reading(), false)
}
