package multiraft

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftnode"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// testRaft returns replica 1 as a follower in term 1.
func testRaft(t *testing.T, l *raftlog.Log) *raftnode.Node {
	n := raftnode.New(raftnode.Config{
		ID: 1, ElectionTicks: 10, Log: l, Logger: raftLogger{zap.NewNop().Sugar()}, Alive: testMembers().lives,
	})
	if err := n.Start(newHardState(1, 0, 10)); err != nil {
		t.Fatal(err)
	}
	return &n
}

func TestElectorSharesTheWindow(t *testing.T) {
	var admitted []*inbox
	window := pacing.NewWindow(1, 5, func(b *inbox) { admitted = append(admitted, b) })
	var es [3]elector
	for i := range es {
		es[i] = elector{raft: testRaft(t, testLog()), members: testMembers(), window: window, inbox: &inbox{}}
	}
	preVote := &raftpb.Message{Type: raftpb.MsgPreVote.Enum()}
	if es[0].queued(preVote) || !es[1].queued(preVote) || es[1].queued(&raftpb.Message{Type: raftpb.MsgVote.Enum()}) {
		t.Error("only the pre-vote of the second election must be dropped")
	}
	es[2].members.alive = func(n ids.NodeID) bool { return n == 10 }
	if es[2].queued(preVote) {
		t.Error("an election without a live quorum waits for a slot")
	}
	es[0].campaign()
	if es[0].resume(); len(admitted) != 0 {
		t.Error("a candidate gave up its slot")
	}
	es[0].leave()
	if es[1].resume(); !slices.Equal(admitted, []*inbox{es[1].inbox}) || es[0].queued(preVote) {
		t.Error("the second election did not get the slot, or kept it as a follower")
	}
}

func TestElectorSucceedsResignedLeader(t *testing.T) {
	for n, want := range map[note]raft.SoftState{
		{from: 2, term: 1, serial: 1}: {RaftState: raft.StatePreCandidate},
		{from: 2, term: 1, serial: 3}: {},
		{from: 2, term: 0, serial: 1}: {Lead: 2},
		{from: 3, term: 1, serial: 1}: {Lead: 2},
	} {
		e := elector{raft: testRaft(t, testLog()), members: testMembers()}
		e.raft.Step(&raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(2)), Term: new(uint64(1))})
		e.raft.TakeReady()
		e.leaderResigned(n, 1)
		if got := e.raft.BasicStatus().SoftState; got != want {
			t.Errorf("%+v: got %+v, want %+v", n, got, want)
		}
	}
}
