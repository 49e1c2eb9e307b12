package multiraft

import (
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/multiraft/internal/early"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// earlyEntries has a leader's unproven entries. The methods of sender get nil if there are none.
type earlyEntries = early.Entries[appendJob]

// sender passes a group's messages to the outbox. It leaves out unneeded heartbeats, delays appends that can or must
// wait, and adds the stamps and hints that Raft does not know about. It belongs to the worker that holds the group.
type sender struct {
	members    *members
	replicated *uint64 // see carriesReplicated

	out             *outbox // of the worker, during a turn
	queue           sendQueue
	heartbeats      quiesce.Heartbeats
	followersAsleep atomic.Bool // this leader's followers may be asleep; any goroutine may load it
}

// flush sends the queued messages that are due, except those for which drop returns true.
func (s *sender) flush(status *Status, e *earlyEntries, drop func(*raftpb.Message) bool) {
	// An append to a follower whose acknowledgement is overdue finds out whether an earlier one was lost.
	mayHold := func(m *raftpb.Message) bool {
		return status.Role == Leader && m.GetIndex() == status.Last && !s.heartbeats.Overdue(m.GetTo())
	}
	s.queue.flush(status.Commit, mayHold, func(m *raftpb.Message) {
		if !s.heartbeats.Drops(m) && !drop(m) {
			s.transmit(m, status.Commit, e)
		}
	})
}

// unpark sends the appends that have waited for a proof, if they may leave now.
func (s *sender) unpark(commit uint64, e *earlyEntries) {
	for _, m := range e.TakeParked() {
		s.transmit(m, commit, e)
	}
}

// transmit sends a message, unless it is an append that has to wait for a proof. commit is the replica's commit index.
func (s *sender) transmit(m *raftpb.Message, commit uint64, e *earlyEntries) {
	var stamp []byte
	if e != nil && m.GetType() == raftpb.MsgApp {
		voter, term, parked := e.Route(m, s.members.nodeOf(ids.ReplicaID(m.GetTo())))
		if parked {
			return
		}
		if voter != 0 {
			stamp = note{kind: noteStamped, from: uint64(s.members.self), term: e.Term, commit: term, serial: uint64(voter)}.encode()
		}
	}
	if carriesReplicated(m) {
		m.RejectHint = s.replicated
		if told := s.heartbeats.Sent(m); m.GetType() == raftpb.MsgHeartbeat && told == commit {
			s.queue.dropHeld(m.GetTo())
		}
		s.followersAsleep.Store(s.heartbeats.AnyNotified())
	}
	quiesce.Announce(m)
	s.send(m.GetTo(), encodeMessageAfter(stamp, m))
}

// send adds an encoded message to the outbox. It drops the message if the replica's node is unknown.
func (s *sender) send(to uint64, payload []byte) {
	if p, ok := s.members.address(to, payload); ok {
		s.out.add(p)
	}
}
