package quiesce

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
)

// Release 0.2 does not know sleep notices. It takes one for a heartbeat, stays awake, and soon misses the leader.
// So a replica announces in each response that it accepts notices, and a group with a live replica that does not
// falls asleep with that release's handshake:
//
//	leader                             follower
//	  │ idle for handshakeTicks            │
//	  │── proposal(term, commit, serial) ─►│ has exactly that, all of it applied, and no work
//	  │◄─ confirmation(the same) ──────────│ sleeps
//	  │ all live ones confirmed: sleeps    │
const (
	handshakeTicks = 5
	// acceptsNotices is the announcement. It is the Commit field of a response, which Raft does not use.
	acceptsNotices = 1
)

func isResponse(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgAppResp || m.GetType() == raftpb.MsgHeartbeatResp
}

// Announce adds the announcement to a message if it is a response.
func Announce(m *raftpb.Message) *raftpb.Message {
	if isResponse(m) {
		m.Commit = new(uint64(acceptsNotices))
	}
	return m
}

// NeedsHandshake reports whether a live follower has not announced that it accepts notices.
func (h *Heartbeats) NeedsHandshake(v *View) bool {
	return slices.ContainsFunc(v.Peers, func(p Peer) bool { return p.Alive && !h.follower(p.ID).notices })
}

// Handshake is a leader's state in the handshake.
type Handshake struct {
	idle      int // ticks without work
	serial    uint64
	confirmed []uint64
}

// Reset records work. It invalidates the proposals so far, so a confirmation counts only if the group has been idle since.
func (s *Handshake) Reset() { *s = Handshake{serial: s.serial + 1} }

// Tick records a tick.
func (s *Handshake) Tick() { s.idle++ }

// Due returns the serial number of a proposal, and whether the group has been idle for long enough to send one.
func (s *Handshake) Due() (serial uint64, due bool) { return s.serial, s.idle >= handshakeTicks }

// Confirm records a follower's confirmation, and reports whether it is the last one that a live follower owed.
func (s *Handshake) Confirm(v *View, from, serial uint64) (complete bool) {
	if serial != s.serial || slices.Contains(s.confirmed, from) {
		return false
	}
	s.confirmed = append(s.confirmed, from)
	return !slices.ContainsFunc(v.Peers, func(p Peer) bool { return p.Alive && !slices.Contains(s.confirmed, p.ID) })
}
