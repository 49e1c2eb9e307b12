package multiraft

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Earlier releases do not know sleep notices. They take one for a heartbeat, stay awake, and soon miss the leader.
// So a replica announces in each response that it accepts notices, and a group with a live replica that does not
// falls asleep with the handshake of those releases:
//
//	leader                           follower
//	  │ idle for handshakeTicks          │
//	  │── noteSleep(term, commit, n) ───►│ has exactly that, all of it applied, nothing to do
//	  │◄─ noteAsleep(term, commit, n) ───│ sleeps
//	  │ all live ones confirmed: sleeps  │
const (
	handshakeTicks = 5
	// acceptsNotices is the announcement. It is the Commit field of a response, which Raft does not use.
	acceptsNotices = 1
)

func isResponse(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgAppResp || m.GetType() == raftpb.MsgHeartbeatResp
}

// announce adds the announcement to a message if it is a response.
func announce(m *raftpb.Message) *raftpb.Message {
	if isResponse(m) {
		m.Commit = new(uint64(acceptsNotices))
	}
	return m
}

// needsHandshake reports whether a live replica has not announced that it accepts notices.
func (g *Group) needsHandshake() bool {
	return slices.ContainsFunc(g.pulse.followers, func(f follower) bool { return !f.notices && g.lives(f.id) })
}

// proposeSleep starts the handshake if the group is idle. A leader calls it once per tick.
func (g *Group) proposeSleep() {
	if g.sleep.idle < handshakeTicks || !g.needsHandshake() || !g.maySleep() {
		return
	}
	g.peers(func(id uint64, _ tracker.Progress) {
		if g.lives(id) {
			g.sendNote(id, note{kind: noteSleep, commit: g.status.Commit, serial: g.sleep.serial})
		}
	})
}

// acceptSleep answers a leader's proposal. It reports whether the replica sleeps.
func (g *Group) acceptSleep(n note) bool {
	if n.term != g.hard.GetTerm() || n.commit != g.status.Commit || g.soft.Lead != n.from ||
		n.from == uint64(g.replica) || !g.quiet() {
		return false
	}
	if g.sleep.awake {
		g.truncator.replicated = n.commit // an earlier release may not send it
		g.fallAsleep()
	}
	g.sendNote(n.from, note{kind: noteAsleep, commit: n.commit, serial: n.serial})
	return true
}

// confirmSleep counts a follower's confirmation. wake changes the serial number, so a confirmation counts
// only if the group was idle since the proposal.
func (g *Group) confirmSleep(n note) {
	s := &g.sleep
	if g.role() != Leader || n.serial != s.serial || n.term != g.hard.GetTerm() || n.commit != g.status.Commit ||
		!s.awake || slices.Contains(s.confirmed, n.from) {
		return
	}
	s.confirmed = append(s.confirmed, n.from)
	all := true
	g.peers(func(id uint64, _ tracker.Progress) { all = all && (slices.Contains(s.confirmed, id) || !g.lives(id)) })
	if all && g.maySleep() {
		g.fallAsleep()
	}
}
