package multiraft

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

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
// Replicas on dead nodes do not keep a group awake, as long as a quorum lives. If one lacks entries, the leader's
// host wakes the group when that node is alive again.
//
// Safety never depends on any of this. A sleeping leader may have been deposed, like any other.
const (
	// askTicks is how long an awake follower waits for its leader before it asks for a heartbeat.
	askTicks = restBeats + 2
	// wakeUpSpread is the delay between two groups that a node's start or return wakes.
	wakeUpSpread = 200 * time.Microsecond
)

// sleeper is the sleep state of a group.
type sleeper struct {
	awake bool
	// notified means that the last message from the leader was a sleep notice. The follower then has no election
	// timer, and sleeps whenever it has no work.
	notified bool
	silent   int          // ticks since the last message from the leader
	missing  []ids.NodeID // dead nodes whose return wakes this leader

	idle      int    // ticks without work
	serial    uint64 // of the current handshake
	confirmed []uint64

	// campaignIn is the number of ticks after which this replica campaigns if there is no leader. 0 means
	// never.
	campaignIn int
	campaigns  int
	votes      int  // ticks for which this replica does not campaign, see voting
	deferTicks int  // ticks for which this replica leaves the election to another, see deferring
	asked      bool // this replica has known a leader, or asked the others for it
	shown      bool // since the last tick, this leader has answered such a question
}

// wake ends the group's sleep, or delays the next one.
func (g *Group) wake() {
	g.sleep.idle = 0
	g.sleep.confirmed = g.sleep.confirmed[:0]
	g.sleep.serial++
	if g.sleep.awake {
		return
	}
	g.sleep.awake = true
	g.status.Asleep, g.status.Incomplete = false, false
	g.host.setAwake(g, true)
	g.stopWaiting()
	if !g.heardLeader && !g.sleep.notified {
		g.wakeLeader() // otherwise the other replicas would soon miss the leader
	}
}

// wakeLeader asks the leader for a heartbeat, if it is on another live node.
func (g *Group) wakeLeader() {
	if l := g.status.Leader; l != 0 && l != g.replica && g.host.alive(g.nodeOf(l)) {
		g.sendNote(uint64(l), note{kind: noteWake})
	}
}

// sendNote sends a note after all earlier messages. A confirmation of sleep must not change places with the
// answer to a heartbeat, because that answer would wake the leader.
func (g *Group) sendNote(to uint64, n note) {
	g.takeReady()
	g.post()
	n.from, n.term = uint64(g.replica), g.hard.GetTerm()
	if p, ok := g.address(to, n.encode()); ok {
		g.out.add(p)
	}
}

// tick handles the end of a heartbeat interval, except for tickLeader.
func (g *Group) tick() {
	if !g.sleep.awake {
		return // it fell asleep while the tick was under way
	}
	g.writePending()
	if g.voting() || g.deferring() {
		return
	}
	g.maybeTruncate()
	g.sleep.shown = false
	if g.status.Role != Leader && !g.sleep.notified {
		g.tickFollower()
	}
}

// quiet reports whether all entries in the log are committed, durable and applied.
func (g *Group) quiet() bool {
	return g.status.Last == g.status.Commit && g.applied.Index == g.status.Commit &&
		g.appends == 0 && !g.again && len(g.reads) == 0 && !g.installing && g.sm.Idle()
}

// lull sends an idle leader's sleep notices. The leader sleeps as well if it has nothing to wait for, and lull
// reports whether it does.
func (g *Group) lull() bool {
	if g.pulse.busy || g.transferring || g.status.Commit < g.status.Last || !g.sm.Idle() || g.needsHandshake() {
		return false
	}
	if g.applied.Index < min(g.log.lastChange, g.status.Commit) {
		return false // the change may remove this leader
	}
	sleeps := g.maySleep() &&
		!slices.ContainsFunc(g.pulse.followers, func(f follower) bool { return (f.due || f.unanswered > 0) && g.lives(f.id) })
	g.updateReplicated()
	g.peers(func(id uint64, pr tracker.Progress) {
		// While the leader stays awake, its heartbeats would wake the follower again. So it sends a notice
		// only in place of the heartbeat that would carry the commit index.
		if f := g.pulse.follower(id); g.caughtUp(pr) && f.notices && !f.notified && (sleeps || f.commit < g.status.Commit) {
			g.notify(id)
		}
	})
	if sleeps {
		g.fallAsleep()
	}
	return sleeps
}

// notify sends a sleep notice to a follower that has acknowledged the whole log.
func (g *Group) notify(id uint64) {
	g.transmit(&raftpb.Message{
		Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(g.replica)), To: &id, Term: new(g.status.Term),
		Commit: new(g.status.Commit), Index: new(g.status.Last),
	})
}

// isNotice reports whether a message is a sleep notice. Raft's own heartbeats have no index.
func isNotice(m *raftpb.Message) bool { return m.GetType() == raftpb.MsgHeartbeat && m.GetIndex() > 0 }

// acceptNotice handles a sleep notice that Raft has just stepped.
func (g *Group) acceptNotice(m *raftpb.Message) {
	g.takeReady()
	if g.hard.GetTerm() != m.GetTerm() || g.soft.Lead != m.GetFrom() {
		return // the response tells a deposed leader so
	}
	if last := len(g.outgoing) - 1; last >= 0 && g.outgoing[last].GetType() == raftpb.MsgHeartbeatResp {
		g.outgoing = slices.Delete(g.outgoing, last, last+1)
	}
	// The host reports a node's death only once, and may have done so while the notice was in the inbox.
	g.sleep.notified = g.status.Last == m.GetIndex() && g.lives(m.GetFrom())
}

// maySleep reports whether a leader has no work, and all live replicas have its log and form a quorum. A leader
// without a quorum stays awake, so that it steps down.
func (g *Group) maySleep() bool {
	if len(g.sending) > 0 || len(g.log.conf.GetVotersOutgoing()) > 0 || !g.quiet() || !g.followed() ||
		g.raft.BasicStatus().LeadTransferee != 0 {
		return false
	}
	voters, live := g.log.conf.GetVoters(), 0
	for _, id := range voters {
		if g.lives(id) {
			live++
		}
	}
	return live > len(voters)/2
}

// fallAsleep ends the ticks, and releases the memory that a sleeping group does not need.
func (g *Group) fallAsleep() {
	if g.status.Role == Leader {
		g.lulled.Store(true)
		g.awaitMissing()
	}
	g.truncateIdle()
	g.writePending()
	g.log.dropTail(g.applied.Index)
	g.sleep.awake, g.sleep.idle, g.sleep.silent, g.sleep.campaignIn = false, 0, 0, 0
	g.sleep.confirmed, g.held = nil, nil
	g.status.Asleep = true
	g.host.setAwake(g, false)
}

// awaitMissing makes the host wake this leader as soon as the node of a replica that lacks entries is alive.
func (g *Group) awaitMissing() {
	g.peers(func(id uint64, pr tracker.Progress) {
		if !g.caughtUp(pr) {
			node := g.nodeOf(ids.ReplicaID(id))
			g.sleep.missing = append(g.sleep.missing, node)
			g.host.sleepers.Add(node, g)
			g.status.Incomplete = true
		}
	})
}

// stopWaiting undoes awaitMissing.
func (g *Group) stopWaiting() {
	for _, node := range g.sleep.missing {
		g.host.sleepers.Remove(node, g)
	}
	g.sleep.missing = nil
}

// readNote handles a note. It reports whether the group has to be awake.
func (g *Group) readNote(n note) bool {
	g.takeReady() // of earlier messages
	switch n.kind {
	case noteWake:
		g.hearCommitted(storage.EntryID{Term: n.logTerm(), Index: n.commit})
		if g.status.Role == Leader {
			g.appear()
		} else if g.role() == Candidate && g.sleep.campaignIn > 0 {
			g.campaign() // it may have missed the request for its vote
		}
		return true
	case noteGone:
		return g.dismissed(n)
	case noteResigned:
		g.leaderResigned(n)
		return true
	case noteSleep:
		return !g.acceptSleep(n)
	case noteAsleep:
		g.confirmSleep(n)
		return false
	}
	return false
}
