package raftnode

import (
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// TransferLeader starts a leadership transfer. A follower forwards the request to its leader.
func (n *Node) TransferLeader(to uint64) {
	n.RawNode.TransferLeader(to)
	n.Transferring = true
}

// Yield transfers a leader's role to its Successor, unless a transfer is in progress. That needs no write to this
// node's disk.
func (n *Node) Yield() {
	if n.BasicStatus().LeadTransferee != 0 {
		return
	}
	if best := n.Successor(); best != 0 {
		n.TransferLeader(best)
		n.yielded = best
	}
}

// Successor returns the live voter with the longest log, or 0. Among equals, it chooses a different one after each
// Yield, because a node whose own disk is stalled does not take over.
func (n *Node) Successor() (best uint64) {
	var match uint64
	n.Peers(func(id uint64, pr tracker.Progress) {
		if pr.IsLearner || pr.State == tracker.StateSnapshot || !n.cfg.Alive(id) {
			return
		}
		next := id-n.yielded-1 < best-n.yielded-1 // ids count from yielded+1 on, and wrap around
		if best == 0 || pr.Match > match || pr.Match == match && next {
			best, match = id, pr.Match
		}
	})
	return best
}

// RememberTimeoutNow keeps a MsgTimeoutNow that was just stepped, for RepeatTimeoutNow. Raft ignores that message
// while a committed configuration change is unapplied here, and the leader then rejects proposals until its election
// timeout.
func (n *Node) RememberTimeoutNow(m *raftpb.Message) { n.timeoutNow = m }

// RepeatTimeoutNow steps the remembered message again once all committed entries are applied, and reports whether
// it did. It forgets the message if the term has changed, for example because Raft has campaigned.
func (n *Node) RepeatTimeoutNow() bool {
	if n.timeoutNow == nil {
		return false
	}
	s := n.BasicStatus()
	if s.GetTerm() == n.timeoutNow.GetTerm() && s.Applied < s.GetCommit() {
		return false
	}
	m := n.timeoutNow
	n.timeoutNow = nil
	if s.GetTerm() != m.GetTerm() {
		return false
	}
	n.Step(m)
	return true
}
