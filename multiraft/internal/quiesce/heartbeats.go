package quiesce

import (
	"slices"

	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Raft sends heartbeats on every tick of a leader. Most are dropped, because an acknowledged append proves the
// same, and because the host detects dead nodes by itself. A follower gets a heartbeat
//
//   - after RestTicks ticks without one, unless it acknowledges appends,
//   - if it lacks the commit index, and neither an append nor a sleep notice will bring it,
//   - on every tick while a read waits, while the leader probes its log, and during a leadership transfer.
//
// Two more kinds speed up the recovery from lost messages: one heartbeat after an append has gone unacknowledged
// for a whole tick, and one per tick after a heartbeat has had no response for RestTicks ticks. A leader cannot
// tell a lost message from a late one, and overload delays the messages of all groups. So all groups of a host
// share a small budget for these.
const (
	RestTicks = 3
	// ExtraMax is that budget, per tick.
	ExtraMax = 16
)

// Heartbeats is a leader's record of what its followers have been sent. Each term starts with the zero value.
type Heartbeats struct {
	followers []follower
	last      uint64 // last index of the log at the previous tick
	grewAt    int64  // the host's last tick at which the log had grown
	// busy means that the next append is expected within a tick, and will carry the commit index.
	busy  bool
	hurry int // remaining ticks with a heartbeat each, because one seems lost
}

// follower is the record of one other replica.
type follower struct {
	id       uint64
	match    uint64 // Raft's match index at the previous tick
	commit   uint64 // the greatest commit index that it was sent
	since    int    // ticks since its last heartbeat, its last acknowledgement, or its first pending append
	lacks    int    // consecutive ticks at which it lacked entries and had made no progress
	pending  int    // ticks since the first heartbeat after its last response, from 1 on; 0: none
	due      bool   // Raft's next heartbeat is sent
	overdue  bool   // it has responded to a heartbeat, but not to an earlier append
	notices  bool   // its last response had acceptsNotices
	notified bool   // the last message to it was a sleep notice
}

// follower returns the record of a replica. The pointer is valid until the next call.
func (h *Heartbeats) follower(id uint64) *follower {
	if f := h.find(id); f != nil {
		return f
	}
	h.followers = append(h.followers, follower{id: id})
	return &h.followers[len(h.followers)-1]
}

func (h *Heartbeats) find(id uint64) *follower {
	for i := range h.followers {
		if h.followers[i].id == id {
			return &h.followers[i]
		}
	}
	return nil
}

// Observe records the progress since the previous tick. now is the host's tick, and saturated says that its CPUs
// are, so that appends come further apart.
func (h *Heartbeats) Observe(v *View, now int64, saturated bool) {
	grew := v.Last > h.last
	h.busy = grew && !v.Transferring && (now-h.grewAt <= 1 || saturated)
	if h.last = v.Last; grew {
		h.grewAt = now
	}
	h.followers = slices.DeleteFunc(h.followers, func(f follower) bool {
		return !slices.ContainsFunc(v.Peers, func(p Peer) bool { return p.ID == f.id })
	})
	for _, p := range v.Peers {
		f, match := h.follower(p.ID), p.Progress.Match
		if match > f.match {
			f.match, f.since, f.lacks = match, 0, 0
		}
		if match < v.Last && f.lacks == 0 {
			f.since = 0 // it has just been sent an append
		}
		if match < v.Last {
			f.lacks++
		}
	}
}

// Schedule decides which heartbeats of Raft's next tick are sent. extra is the host's budget.
func (h *Heartbeats) Schedule(v *View, electionTicks int, extra *pacing.Budget) {
	h.hurry = max(0, h.hurry-1)
	for _, p := range v.Peers {
		f := h.follower(p.ID)
		f.since++
		if f.pending >= RestTicks && p.Alive {
			h.hurry = electionTicks
		}
		if f.pending > 0 {
			f.pending++
		}
	}
	for _, p := range v.Peers {
		f := h.follower(p.ID)
		f.due = f.due || h.needs(v, p, f, extra)
	}
}

func (h *Heartbeats) needs(v *View, p Peer, f *follower, extra *pacing.Budget) bool {
	switch {
	case !p.Alive:
		return f.since >= RestTicks
	case v.Transferring || p.Progress.State != tracker.StateReplicate:
		return true
	case f.since >= RestTicks:
		return true
	case f.lacks == 0 && f.commit < v.Commit && !h.busy:
		return true
	}
	return (f.lacks == 2 || f.lacks != 1 && h.hurry > 0) && extra.Take()
}

// Force lets the next heartbeat to a follower pass.
func (h *Heartbeats) Force(id uint64) { h.follower(id).due = true }

// Drops reports whether a message is a heartbeat that is not needed.
func (h *Heartbeats) Drops(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgHeartbeat && len(m.GetContext()) == 0 && !h.follower(m.GetTo()).due
}

// Sent records an append, a heartbeat or a sleep notice. It returns the greatest commit index that the receiver
// has been sent.
func (h *Heartbeats) Sent(m *raftpb.Message) (commit uint64) {
	f := h.follower(m.GetTo())
	f.notified = IsNotice(m)
	if m.GetType() == raftpb.MsgApp {
		f.overdue = false
		f.commit = max(f.commit, min(m.GetCommit(), m.GetIndex()+uint64(len(m.GetEntries()))))
		return f.commit
	}
	if !f.notified {
		f.due, f.since, f.pending = false, 0, max(f.pending, 1)
	}
	f.commit = max(f.commit, m.GetCommit())
	return f.commit
}

// Received records a message from another replica.
func (h *Heartbeats) Received(m *raftpb.Message) {
	if f := h.find(m.GetFrom()); f != nil && isResponse(m) {
		f.pending, f.notices = 0, m.GetCommit() == acceptsNotices
		f.overdue = f.lacks > 1 && m.GetType() == raftpb.MsgHeartbeatResp
	}
}

// Overdue reports whether a follower has responded to a heartbeat, but not to an earlier append.
func (h *Heartbeats) Overdue(id uint64) bool { return h.follower(id).overdue }

// Responsive reports whether no heartbeat to a follower has gone without a response for an election timeout. Raft's
// RecentActive is no use for this: it is cleared periodically, and responses are rare.
func (h *Heartbeats) Responsive(id uint64, electionTicks int) bool {
	return h.follower(id).pending <= electionTicks
}

// Idle reports whether the leader expects no append soon, and all live followers accept sleep notices.
func (h *Heartbeats) Idle(v *View) bool {
	return !h.busy && !v.Transferring && v.Commit >= v.Last &&
		!slices.ContainsFunc(v.Peers, func(p Peer) bool { return p.Alive && !h.follower(p.ID).notices })
}

// Settled reports whether no live follower has a heartbeat due or in flight.
func (h *Heartbeats) Settled(v *View) bool {
	return !slices.ContainsFunc(v.Peers, func(p Peer) bool { f := h.follower(p.ID); return p.Alive && (f.due || f.pending > 0) })
}

// NeedsNotice reports whether an idle leader sends a follower a sleep notice. If the leader stays awake, its heartbeats
// would wake the follower again. So it then sends one only in place of the heartbeat that would carry the commit index.
func (h *Heartbeats) NeedsNotice(v *View, p Peer, leaderSleeps bool) bool {
	f := h.follower(p.ID)
	return CaughtUp(p.Progress, v.Last) && f.notices && !f.notified && (leaderSleeps || f.commit < v.Commit)
}

// AnyNotified reports whether a follower may be asleep because of a notice.
func (h *Heartbeats) AnyNotified() bool {
	return slices.ContainsFunc(h.followers, func(f follower) bool { return f.notified })
}
