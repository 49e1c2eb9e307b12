package multiraft

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// sendQueue has the Raft messages that a group has yet to send. It holds back appends that only carry the commit
// index, because the next entries or the next heartbeat carry it as well. That halves the messages of a busy cluster.
type sendQueue struct {
	outgoing []*raftpb.Message // of this turn
	held     []*raftpb.Message // at most one per follower
	// tell is a commit index that the followers should learn without delay, or 0.
	tell uint64
}

// add queues a message. An append with entries replaces one without entries just before it.
func (q *sendQueue) add(m *raftpb.Message) {
	if m.GetType() == raftpb.MsgApp && len(m.GetEntries()) > 0 {
		for i := len(q.outgoing) - 1; i >= 0; i-- {
			old := q.outgoing[i]
			if old.GetTo() != m.GetTo() || old.GetType() != raftpb.MsgApp {
				continue
			}
			if len(old.GetEntries()) == 0 && old.GetIndex() == m.GetIndex() && old.GetTerm() == m.GetTerm() {
				q.outgoing[i] = m
				return
			}
			break
		}
	}
	q.outgoing = append(q.outgoing, m)
}

// retract drops the last message if it has the given type.
func (q *sendQueue) retract(typ raftpb.MessageType) {
	if last := len(q.outgoing) - 1; last >= 0 && q.outgoing[last].GetType() == typ {
		q.outgoing = slices.Delete(q.outgoing, last, last+1)
	}
}

// flush passes on the messages that are due, in order. mayHold reports whether an append without entries can wait.
func (q *sendQueue) flush(commit uint64, mayHold func(*raftpb.Message) bool, send func(*raftpb.Message)) {
	if q.tell > 0 && commit >= q.tell {
		due := q.held
		q.held = nil
		for _, m := range due {
			send(m)
		}
	}
	for i, m := range q.outgoing {
		q.outgoing[i] = nil
		if m.GetType() == raftpb.MsgApp {
			if q.dropHeld(m.GetTo()); len(m.GetEntries()) == 0 && q.tell == 0 && mayHold(m) {
				q.held = append(q.held, m)
				continue
			}
		}
		send(m)
	}
	q.outgoing = q.outgoing[:0]
	if commit >= q.tell {
		q.tell = 0
	}
}

func (q *sendQueue) dropHeld(to uint64) {
	q.held = slices.DeleteFunc(q.held, func(m *raftpb.Message) bool { return m.GetTo() == to })
}
