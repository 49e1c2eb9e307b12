package multiraft

import (
	"testing"

	"github.com/pontoon-kv/pontoon/multiraft/internal/early"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/raft/v3/raftpb"
)

// testSender returns a sender, and a function that flushes it and returns all that it has sent to replica 2.
func testSender(status *Status, e *earlyEntries) (*sender, func() []*pontoonpb.RaftMessage) {
	s := &sender{members: testMembers(), replicated: new(uint64(9)), out: &outbox{nodes: []outboxNode{{id: 20}}}}
	return s, func() []*pontoonpb.RaftMessage {
		s.flush(status, e, func(*raftpb.Message) bool { return false })
		return s.out.nodes[0].msgs
	}
}

func TestSenderReplacesEmptyAppendByHeartbeat(t *testing.T) {
	s, flush := testSender(&Status{Role: Leader, Last: 11, Commit: 11}, nil)
	heartbeat := &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), To: new(uint64(2)), Commit: new(uint64(11))}
	s.queue.add(&raftpb.Message{Type: raftpb.MsgApp.Enum(), To: new(uint64(2)), Index: new(uint64(11)), Commit: new(uint64(11))})
	s.queue.add(heartbeat)
	if sent := flush(); len(sent) != 0 || len(s.queue.held) != 1 {
		t.Fatalf("sent %d messages and held %d, want only the append held", len(sent), len(s.queue.held))
	}
	s.heartbeats.Force(2)
	s.queue.add(heartbeat)
	if sent := flush(); len(sent) != 1 || len(s.queue.held) != 0 || heartbeat.GetRejectHint() != 9 {
		t.Errorf("sent %d messages and held %d, want the heartbeat, with a hint: %v", len(sent), len(s.queue.held), heartbeat)
	}
}

func TestSenderStampsOrParksEarlyEntries(t *testing.T) {
	for _, voucher := range []ids.NodeID{20, 30} {
		e := &earlyEntries{Term: 2}
		e.Add(11, early.Stamp{Term: 5, Voters: []ids.ReplicaDesc{{Replica: 6, Node: voucher}}})
		s, flush := testSender(&Status{Role: Leader, Last: 11, Commit: 10}, e)
		s.queue.add(&raftpb.Message{
			Type: raftpb.MsgApp.Enum(), To: new(uint64(2)), Index: new(uint64(10)), Entries: []*raftpb.Entry{{}},
		})
		vouches := voucher == 20
		if sent := flush(); (len(sent) > 0) != vouches {
			t.Errorf("voucher on node %d: sent %d messages before the proof", voucher, len(sent))
		}
		e.Acknowledged(11)
		s.unpark(10, e)
		if sent := flush(); len(sent) != 1 || isStamped(sent[0].GetMessage()) != vouches {
			t.Errorf("voucher on node %d: sent %v", voucher, sent)
		}
	}
}
