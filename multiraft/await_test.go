package multiraft

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

func ackOf(term, index uint64) *raftpb.Message {
	return &raftpb.Message{
		Type: raftpb.MsgAppResp.Enum(), To: proto.Uint64(1), From: proto.Uint64(2), Term: new(term),
		Index: new(index),
	}
}

// beatOf is an answer to a heartbeat.
func beatOf(term uint64, context string) *raftpb.Message {
	return &raftpb.Message{
		Type: raftpb.MsgHeartbeatResp.Enum(), To: proto.Uint64(1), From: proto.Uint64(2),
		Term: new(term), Context: []byte(context),
	}
}

func TestPlainAnswer(t *testing.T) {
	typ, at, ok := plainAnswer(encodeMessage(ackOf(7, 300)))
	if want := (storage.EntryID{Term: 7, Index: 300}); !ok || at != want || typ != raftpb.MsgAppResp {
		t.Errorf("%v for %v, %v; want %v", typ, at, ok, want)
	}
	typ, at, ok = plainAnswer(encodeMessage(beatOf(7, "")))
	if !ok || at.Term != 7 || typ != raftpb.MsgHeartbeatResp {
		t.Errorf("an answer to a heartbeat: %v in %v, %v", typ, at, ok)
	}
	refusal := ackOf(7, 300)
	refusal.Reject = new(true)
	vote := ackOf(7, 300)
	vote.Type = raftpb.MsgVoteResp.Enum()
	whole := encodeMessage(ackOf(7, 300))
	for name, b := range map[string][]byte{
		"refusal": encodeMessage(refusal), "vote": encodeMessage(vote),
		"read's answer": encodeMessage(beatOf(7, "read")),
		"note":          note{kind: noteAsleep}.encode(), "nothing": nil, "cut short": whole[:len(whole)-3],
	} {
		if typ, at, ok := plainAnswer(b); ok {
			t.Errorf("a %s is a plain %v for %v", name, typ, at)
		}
	}
}

// TestAwaited plays the acknowledgements of an entry in a group of three. Only one of them needs a turn.
func TestAwaited(t *testing.T) {
	own := func() completion {
		return completion{responses: []*raftpb.Message{{Type: raftpb.MsgStorageAppendResp.Enum()}, ackOf(2, 9)}}
	}
	message := func(term, index uint64) inMessage {
		return inMessage{payload: encodeMessage(ackOf(term, index))}
	}
	var b inbox
	expect := func(what string, turn, want bool) {
		t.Helper()
		if turn != want {
			t.Errorf("%s: turn %v, want %v", what, turn, want)
		}
	}
	send := func(term, index uint64) bool { turn, _ := b.addMessage(message(term, index)); return turn }

	expect("before the first turn", send(2, 9), true)
	b.take()
	expect("during a turn", send(2, 9), true)

	last := awaited{on: true, entry: storage.EntryID{Term: 2, Index: 9}, missing: 2}
	b.await(last)
	expect("own log", b.addCompletion(own()), false)
	expect("second of three", send(2, 9), true)
	expect("third of three", send(2, 9), false)
	expect("an older entry", send(2, 8), true)
	expect("another term", send(3, 9), true)
	if m := b.take(); len(m.messages) != 5 || len(m.done) != 1 {
		t.Errorf("the inbox held %d messages and %d completions, want 5 and 1", len(m.messages), len(m.done))
	}

	b.await(last)
	expect("first follower", send(2, 9), false)
	expect("own log, second", b.addCompletion(own()), true)

	beat := func(term uint64, context string) bool {
		turn, _ := b.addMessage(inMessage{payload: encodeMessage(beatOf(term, context))})
		return turn
	}
	b.take()
	expect("a heartbeat's answer, during a turn", beat(2, ""), true)
	b.await(last)
	expect("a heartbeat's answer, while an entry is under way", beat(2, ""), true)
	b.await(awaited{on: true, entry: last.entry, whole: true})
	expect("a heartbeat's answer", beat(2, ""), false)
	expect("a heartbeat's answer in another term", beat(3, ""), true)
	expect("a read's answer", beat(2, "read"), true)

	b.await(awaited{on: true})
	expect("a follower's log", b.addCompletion(completion{responses: own().responses[:1]}), false)
	expect("a failed write", b.addCompletion(completion{err: errors.New("disk")}), true)
	vote := &raftpb.Message{Type: raftpb.MsgVoteResp.Enum()}
	expect("a vote", b.addCompletion(completion{responses: []*raftpb.Message{vote}}), true)
	b.take()
	expect("a follower's log, during a turn", b.addCompletion(completion{responses: own().responses[:1]}), true)
}
