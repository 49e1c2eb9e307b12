package multiraft

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// This file carries out the decisions of package quiesce, which describes the protocol.
//
// Replicas on dead nodes do not keep a group awake, as long as a quorum lives. If one lacks entries, the leader's
// host wakes the group when that node is alive again.

// wakeUpSpread is the delay between two groups that a node's start or return wakes.
const wakeUpSpread = 200 * time.Microsecond

// sleeper is the sleep state of a group.
type sleeper struct {
	waiters *pacing.Waiters[ids.NodeID, *inbox] // the host's
	inbox   *inbox                              // gets commandWake

	awake bool
	// notified means that the last message from the leader was a sleep notice. The follower then has no election
	// timer, and sleeps whenever it has no work.
	notified bool
	missing  []ids.NodeID // dead nodes whose return wakes this leader
	asserted bool         // assertLeadership has ticked Raft since the last tick
}

// waitFor makes the host wake the group as soon as a node is alive.
func (s *sleeper) waitFor(node ids.NodeID) {
	s.missing = append(s.missing, node)
	s.waiters.Add(node, s.inbox)
}

// stopWaiting undoes all calls of waitFor.
func (s *sleeper) stopWaiting() {
	for _, node := range s.missing {
		s.waiters.Remove(node, s.inbox)
	}
	s.missing = nil
}

// wake ends the group's sleep.
func (g *Group) wake() {
	if g.sleep.awake {
		return
	}
	g.sleep.awake = true
	g.status.Asleep, g.status.Incomplete = false, false
	g.host.setAwake(g, true)
	g.sleep.stopWaiting()
	if !g.heardLeader && !g.sleep.notified {
		g.wakeLeader() // otherwise the other replicas would soon miss the leader
	}
}

// wakeLeader asks the leader for a heartbeat, if it is on another live node.
func (g *Group) wakeLeader() {
	if l := g.status.Leader; l != 0 && l != g.replica && g.members.lives(uint64(l)) {
		g.sendNote(uint64(l), note{kind: noteWake})
	}
}

// quiet reports whether all entries in the log are committed, durable and applied.
func (g *Group) quiet() bool {
	return g.status.Last == g.status.Commit && g.log.Applied.Index == g.status.Commit &&
		g.appender.inFlight == 0 && !g.again && !g.raft.Reading() && !g.appender.installing && g.sm.Idle()
}

// sendNotices sends an idle leader's sleep notices. The leader sleeps as well if it has nothing to wait for, and
// sendNotices reports whether it does.
func (g *Group) sendNotices(v *quiesce.View) (sleeps bool) {
	if !g.sender.heartbeats.Idle(v) || !g.sm.Idle() {
		return false
	}
	if g.log.Applied.Index < min(g.log.LastChange(), g.status.Commit) {
		return false // the change may remove this leader
	}
	sleeps = g.maySleep() && g.sender.heartbeats.Settled(v)
	g.truncator.updateReplicated()
	for _, p := range v.Peers {
		if g.sender.heartbeats.NeedsNotice(v, p, sleeps) {
			g.sender.transmit(v.Notice(uint64(g.replica), p.ID, g.status.Term), g.status.Commit, g.early)
		}
	}
	if sleeps {
		g.fallAsleep()
	}
	return sleeps
}

// acceptNotice handles a sleep notice that Raft has just stepped.
func (g *Group) acceptNotice(m *raftpb.Message) {
	g.takeReady()
	if g.appender.hard.GetTerm() != m.GetTerm() || g.raft.Soft.Lead != m.GetFrom() {
		return // the response tells a deposed leader so
	}
	g.sender.queue.retract(raftpb.MsgHeartbeatResp)
	// The host reports a node's death only once, and may have done so while the notice was in the inbox.
	g.sleep.notified = g.status.Last == m.GetIndex() && g.members.lives(m.GetFrom())
}

// maySleep reports whether a leader has no work, and all live replicas have its log and form a quorum. A leader
// without a quorum stays awake, so that it steps down.
func (g *Group) maySleep() bool {
	if g.snapshots.copies.Sending() || len(g.log.Conf.GetVotersOutgoing()) > 0 || !g.quiet() || !g.raft.CaughtUp(g.status.Last) ||
		g.raft.BasicStatus().LeadTransferee != 0 {
		return false
	}
	voters := g.log.Conf.GetVoters()
	return len(slices.DeleteFunc(slices.Clone(voters), g.members.dead)) > len(voters)/2
}

// fallAsleep ends the ticks, and releases the memory that a sleeping group does not need.
func (g *Group) fallAsleep() {
	if g.status.Role == Leader {
		g.sender.followersAsleep.Store(true)
		g.awaitMissing()
		g.snapshots.copies.Reset()
	}
	g.truncator.updateReplicated()
	g.truncator.TruncateIdle()
	g.appender.flush()
	g.log.DropTail(g.log.Applied.Index)
	g.election.Sleep()
	g.sleep.awake, g.status.Asleep, g.sender.queue.held = false, true, nil
	g.host.setAwake(g, false)
}

// awaitMissing makes the host wake this leader as soon as the node of a replica that lacks entries is alive.
func (g *Group) awaitMissing() {
	g.raft.Peers(func(id uint64, pr tracker.Progress) {
		if !quiesce.CaughtUp(pr, g.status.Last) {
			g.sleep.waitFor(g.members.nodeOf(ids.ReplicaID(id)))
			g.status.Incomplete = true
		}
	})
}
