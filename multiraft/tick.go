package multiraft

import (
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"go.etcd.io/raft/v3/tracker"
)

// tick handles the end of a heartbeat interval, except for tickLeader.
func (g *Group) tick() {
	if !g.sleep.awake {
		return // it fell asleep after the tick was raised
	}
	g.writePending()
	if g.election.Paused(g.status.Leader != 0, g.appends > 0, g.host.electionTicks) {
		return
	}
	g.maybeTruncate()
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
	g.transferring = false
	switch {
	case g.removed():
		_ = g.raft.ForgetLeader() // it ignores this replica; if no voter responds, the node asks elsewhere
		g.probeVoters()
	case g.status.Leader != 0:
		if t.TickWithLeader() {
			g.wakeLeader()
		}
	default:
		search, campaign := t.TickWithoutLeader(g.status.Role == Learner, g.host.electionTicks)
		if search {
			g.probeVoters()
		}
		if campaign {
			g.campaign()
		}
	}
}

// tickLeader ends a heartbeat interval of a leader. It runs last in the turn, so that it sees the turn's appends.
func (g *Group) tickLeader() {
	g.post()
	v := g.view()
	g.heartbeats.Observe(v, g.host.ticks.Load(), g.host.pace.Linger() > 0)
	g.sleep.handshake.Tick()
	if g.sendNotices(v) {
		return // without a tick of Raft, which would count it against the followers in CheckQuorum
	}
	g.heartbeats.Schedule(v, g.host.electionTicks, &g.host.extraBeats)
	g.raft.Tick()
	g.transferring = g.transferring && g.raft.BasicStatus().LeadTransferee != 0
	g.leaveJoint()
	g.processReady()
}

// view returns a leader's state. It allocates, so it is meant for ticks rather than for every turn.
func (g *Group) view() *quiesce.View {
	v := &quiesce.View{Last: g.status.Last, Commit: g.status.Commit, Transferring: g.transferring}
	v.Peers = make([]quiesce.Peer, 0, len(g.Descriptor().Replicas))
	g.peers(func(id uint64, pr tracker.Progress) {
		v.Peers = append(v.Peers, quiesce.Peer{ID: id, Progress: pr, Alive: g.members.lives(id)})
	})
	return v
}

// assertLeadership makes a leader send heartbeats, by an extra tick of Raft. It does so at most once between two
// ticks, however many replicas ask. Otherwise Raft's clock would run ahead of the responses, and the leader would
// step down.
func (g *Group) assertLeadership() {
	g.wake()
	g.peers(func(id uint64, _ tracker.Progress) { g.heartbeats.Force(id) })
	if !g.sleep.asserted {
		g.sleep.asserted = true
		g.raft.Tick()
	}
}
