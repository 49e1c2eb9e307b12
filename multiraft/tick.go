package multiraft

import (
	"go.etcd.io/raft/v3/tracker"
)

// tick handles the end of a heartbeat interval, except for tickLeader.
func (g *Group) tick() {
	if !g.sleep.awake {
		return // it fell asleep after the tick was raised
	}
	g.appender.flush()
	g.election.yielding = false
	if g.election.Paused(g.status.Leader != 0, g.appender.inFlight > 0, g.host.electionTicks) {
		return
	}
	g.truncator.Tick()
	if g.mayTruncate() {
		g.truncator.dropUnneeded()
	}
	g.sleep.asserted = false
	if g.status.Role != Leader && !g.sleep.notified {
		g.tickFollower()
	}
}

// tickFollower ends a heartbeat interval of a replica that does not lead.
func (g *Group) tickFollower() {
	t := &g.election
	if g.status.Leader == 0 && !t.Searched() && g.status.Role != Candidate && !t.Scheduled() && !g.host.wakeUps.Take() {
		return // the node has just started, and other replicas ask for their leaders first
	}
	g.raft.Tick()
	g.raft.Transferring = false
	switch {
	case g.members.removed(g.log.Conf):
		_ = g.raft.ForgetLeader() // it ignores this replica; if no voter responds, the node asks elsewhere
		g.probeVoters()
	case g.status.Leader != 0:
		if t.TickWithLeader() {
			g.wakeLeader()
		}
	default:
		t.waited++
		search, campaign := t.TickWithoutLeader(g.status.Role == Learner, g.host.electionTicks)
		if search {
			g.probeVoters()
		}
		if campaign {
			g.election.campaign()
		}
	}
}

// tickLeader ends a heartbeat interval of a leader. It runs last in the turn, so that it sees the turn's appends.
func (g *Group) tickLeader() {
	g.post()
	v := g.raft.View(g.status.Last, g.status.Commit)
	g.sender.heartbeats.Observe(v, g.host.ticks.Load(), g.host.pace.Linger() > 0)
	g.snapshots.copies.Tick(v, g.log.Truncated(), g.truncator.MeanEntryBytes())
	if g.sendNotices(v) {
		return // without a tick of Raft, which would count it against the followers in CheckQuorum
	}
	g.sender.heartbeats.Schedule(v, g.host.electionTicks, &g.host.extraBeats)
	g.raft.Tick()
	g.raft.Transferring = g.raft.Transferring && g.raft.BasicStatus().LeadTransferee != 0
	g.raft.LeaveJoint()
	g.processReady()
}

// assertLeadership makes a leader send heartbeats, by an extra tick of Raft. It does so at most once between two
// ticks, however many replicas ask. Otherwise Raft's clock would run ahead of the responses, and the leader would
// step down.
func (g *Group) assertLeadership() {
	g.wake()
	g.raft.Peers(func(id uint64, _ tracker.Progress) { g.sender.heartbeats.Force(id) })
	if !g.sleep.asserted {
		g.sleep.asserted = true
		g.raft.Tick()
	}
}
