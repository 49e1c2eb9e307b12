package multiraft

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// The followers of a sleeping group have no election timer. Their host checks each node once per tick, and wakes
// the groups of one that has died. A replica must then forget its leader: with CheckQuorum, a replica that
// remembers a leader, and whose clock stood still, refuses its vote to all candidates.
//
// Thousands of groups lose their leader at once, so a host limits its elections in flight. Without a limit they
// would delay each other beyond the election timeout, and all start again.
const (
	// campaignTicks is the number of ticks without a leader after which the preferred replica campaigns
	// again. It does so campaignsMax times. After that, election timeouts decide.
	campaignTicks = 3
	campaignsMax  = 5
	// votingMax bounds how long a replica waits for the votes of others, in election timeouts.
	votingMax = 3
	// wakeSpread is the delay between the elections of two groups after the node that led them has died. All
	// of them are due within half an election timeout, so that they end before other replicas time out. A longer
	// delay saves no work, because the groups are ticked while they wait.
	wakeSpread = 50 * time.Microsecond
	// electionsMax bounds the elections that a host has in flight. One that takes more than half an election
	// timeout no longer counts.
	electionsMax = 256
)

// tickFollower ends a heartbeat interval of a replica that does not lead.
func (g *Group) tickFollower() {
	s := &g.sleep
	if g.status.Leader == 0 && !s.asked && g.status.Role != Candidate && s.campaignIn == 0 && !g.host.wakeUps.Take() {
		return // the node has just started, and other replicas ask for their leaders first
	}
	g.raft.Tick()
	g.transferring = false
	if g.removed() {
		_ = g.raft.ForgetLeader() // it ignores this replica; if none answers, the node asks elsewhere
		g.show()
		return
	}
	if g.status.Leader != 0 {
		s.campaignIn = 0
		if s.silent++; s.silent >= askTicks && (s.silent-askTicks)%restBeats == 0 {
			g.wakeLeader()
		}
		return
	}
	// A learner never campaigns, so only its questions can wake a sleeping leader.
	if s.silent++; !s.asked || g.status.Role == Learner && s.silent%g.host.electionTicks == 0 {
		g.show()
	}
	if s.campaignIn > 0 {
		if s.campaignIn--; s.campaignIn == 0 {
			g.campaign()
		}
	}
}

// voting reports whether an election waits for a disk. To write a vote, or an entry before it, may take
// longer than an election timeout. Without a pause, all replicas would campaign again before any vote is
// sent, forever. After the write, the pause lasts as long again, because the other disks may be as slow, and
// busy with other groups.
func (g *Group) voting() bool {
	s := &g.sleep
	switch {
	case g.status.Leader != 0:
		s.votes = 0
	case g.appends > 0:
		s.votes = min(s.votes+1, votingMax*g.host.electionTicks)
		return true
	case s.votes > 0:
		s.votes--
		return true
	}
	return false
}

// deferring reports whether this replica still leaves the election to the preferred one, and counts the tick.
// A node that runs thousands of elections falls behind. If the other replicas timed out meanwhile, they would
// split the votes and add to the backlog.
func (g *Group) deferring() bool {
	if g.sleep.deferTicks == 0 {
		return false
	}
	g.sleep.deferTicks--
	return true
}

// removed reports whether this replica was removed from its group. It keeps voting until a quorum confirms
// the removal; see dismiss.go.
func (g *Group) removed() bool { return len(g.dismissedBy) > 0 || !g.member(uint64(g.replica)) }

// member reports whether the configuration has a replica.
func (g *Group) member(id uint64) bool {
	conf := g.log.conf
	return slices.Contains(conf.GetVoters(), id) || slices.Contains(conf.GetVotersOutgoing(), id) ||
		slices.Contains(conf.GetLearners(), id) || slices.Contains(conf.GetLearnersNext(), id)
}

// show tells the other voters that this replica is here.
func (g *Group) show() {
	g.sleep.asked = true
	for _, id := range g.log.conf.GetVoters() {
		if id != uint64(g.replica) {
			g.showTo(id)
		}
	}
}

func (g *Group) showTo(id uint64) {
	g.sendNote(id, note{kind: noteWake, commit: g.applied.Index, serial: g.applied.Term})
}

// campaign starts an election, and schedules another one in case it fails.
func (g *Group) campaign() {
	_ = g.raft.Campaign()
	g.sleep.deferTicks = 0
	if g.sleep.campaigns++; g.sleep.campaigns < campaignsMax {
		g.sleep.campaignIn = campaignTicks
	}
}

// queues reports whether a message is a pre-vote that is dropped, because the host has too many elections in
// flight. Elections without a live quorum do not count. They write nothing, and would hold up the others.
func (g *Group) queues(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgPreVote && g.host.hasQuorum(g.Descriptor()) && !g.host.elections.Enter(g)
}

// admitted repeats the pre-votes that queues has dropped.
func (g *Group) admitted() {
	switch g.raft.BasicStatus().RaftState {
	case raft.StatePreCandidate:
		_ = g.raft.Campaign()
		if g.sleep.campaignIn > 0 {
			g.sleep.campaignIn = campaignTicks // the time in the queue does not count
		}
	case raft.StateFollower, raft.StateLeader:
		g.host.elections.Leave(g)
	}
}

// leaderDied handles the death or restart of the leader's node. delay spreads the elections of many groups.
func (g *Group) leaderDied(node ids.NodeID, delay int) {
	if g.status.Role == Leader || g.status.Leader != 0 && g.nodeOf(g.status.Leader) != node {
		return
	}
	slept := !g.sleep.awake
	g.sleep.notified = false
	g.wake()
	_ = g.raft.ForgetLeader()
	g.takeReady()
	g.changed() // a tick in the same turn must not see the dead leader
	switch {
	case g.shouldLead():
		g.sleep.campaigns, g.sleep.campaignIn, g.sleep.deferTicks = 0, 1+delay, 0
	case slept && !g.host.alive(node):
		// The logs of a sleeping group are equal, so the preferred replica can win. In an awake group it may be
		// behind, and after a restart it may be on the node that is still starting.
		g.sleep.deferTicks = 2 * int(g.host.spread.Load())
	}
}

// shouldLead reports whether this replica is the voter with the lowest id whose node lives.
func (g *Group) shouldLead() bool {
	lowest := uint64(0)
	for _, id := range g.log.conf.GetVoters() {
		if g.lives(id) && (lowest == 0 || id < lowest) {
			lowest = id
		}
	}
	return lowest == uint64(g.replica)
}

// lives reports whether the node of a replica is alive.
func (g *Group) lives(id uint64) bool {
	return id == uint64(g.replica) || g.host.alive(g.nodeOf(ids.ReplicaID(id)))
}

// beforeStep prepares the group for a message that raft gets next.
func (g *Group) beforeStep(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgPreVote && m.GetType() != raftpb.MsgVote {
		return
	}
	switch l := g.status.Leader; {
	case l == g.replica:
		g.appear() // another replica misses this leader
	case l == 0 || g.soft.RaftState != raft.StateFollower:
	case !g.host.alive(g.nodeOf(l)):
		_ = g.raft.ForgetLeader() // so that this replica can vote
	case g.sleep.notified && m.GetFrom() == uint64(l) && m.GetTerm() > g.status.Term:
		_ = g.raft.ForgetLeader() // the leader has stepped down while this replica slept
	}
}
