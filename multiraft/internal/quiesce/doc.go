// Package quiesce decides which heartbeats a Raft leader sends, and when its followers may sleep. It is a state
// machine without I/O, clocks or locks: the group reports ticks and messages, and carries out the decisions.
//
// An idle group sleeps: it has no ticks and no messages. A write wakes it until the next tick:
//
//	leader                          follower
//	  │── append ─────────────────────►│
//	  │◄─ acknowledgement ─────────────│
//	  │ next tick                      │
//	  │── sleep notice(commit) ───────►│ applies the entry, sleeps
//	  │ sleeps                         │
//
// The notice is a heartbeat that gets no response. A follower that misses it stays awake, and asks the leader for
// a heartbeat before its election timeout.
//
// Safety never depends on any of this. A sleeping leader may have been deposed, like any other.
package quiesce

import (
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// View is a leader's state at one moment.
type View struct {
	Last, Commit uint64
	// Transferring means that a leadership transfer may be in progress.
	Transferring bool
	// Peers are all other replicas.
	Peers []Peer
}

// Peer is a leader's view of another replica. Alive refers to its node.
type Peer struct {
	ID       uint64
	Progress tracker.Progress
	Alive    bool
}

// CaughtUp reports whether a follower has acknowledged a log that ends at index last.
func CaughtUp(pr tracker.Progress, last uint64) bool {
	return pr.Match == last && pr.State == tracker.StateReplicate
}

// Notice returns a sleep notice for a follower that has acknowledged the whole log.
func (v *View) Notice(from, to, term uint64) *raftpb.Message {
	return &raftpb.Message{
		Type: raftpb.MsgHeartbeat.Enum(), From: &from, To: &to, Term: &term, Commit: new(v.Commit), Index: new(v.Last),
	}
}

// IsNotice reports whether a message is a sleep notice. Raft's own heartbeats have no index.
func IsNotice(m *raftpb.Message) bool { return m.GetType() == raftpb.MsgHeartbeat && m.GetIndex() > 0 }
