package multiraft

import (
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/election"
	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftnode"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// The followers of a sleeping group have no election timer. Their host checks each node once per tick, and wakes
// the groups of one that has died. A replica must then forget its leader: with CheckQuorum, a replica that
// remembers a leader, and whose clock stood still, denies its vote to all candidates.
//
// Thousands of groups lose their leader at once, so a host limits its elections in flight. Without a limit they
// would delay each other beyond the election timeout, and all start again.
const (
	// wakeSpread is the delay between the elections of two groups after the node that led them has died. All
	// of them are due within half an election timeout, so that they end before other replicas time out. A longer
	// delay saves no work, because the groups are ticked while they wait.
	wakeSpread = 50 * time.Microsecond
	// electionsMax bounds the elections that a host has in flight. One that takes more than half an election
	// timeout no longer counts.
	electionsMax = 256
)

// elector starts a replica's campaigns, within the host's limit of elections in flight. It belongs to the worker that
// holds the group.
type elector struct {
	election.Timer
	raft    *raftnode.Node
	members *members
	window  *pacing.Window[*inbox] // the host's elections
	inbox   *inbox                 // gets commandAdmitted
}

// campaign starts an election, and schedules another one in case it fails.
func (e *elector) campaign() {
	_ = e.raft.Campaign()
	e.Campaigned()
}

// queued reports whether a message is a pre-vote that is dropped, because the host has too many elections in
// flight. Elections without a live quorum do not count. They write nothing, and would hold up the others.
func (e *elector) queued(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgPreVote && e.members.hasQuorum() && !e.window.Enter(e.inbox)
}

// resume repeats the pre-votes that were dropped while the election was queued.
func (e *elector) resume() {
	switch e.raft.BasicStatus().RaftState {
	case raft.StatePreCandidate:
		_ = e.raft.Campaign()
		e.Admitted()
	case raft.StateFollower, raft.StateLeader:
		e.leave()
	}
}

// leave frees the election's slot in the host's window.
func (e *elector) leave() { e.window.Leave(e.inbox) }

// leaderResigned handles a noteResigned. term is this replica's.
func (e *elector) leaderResigned(n note, term uint64) {
	if n.term != term || n.from != e.raft.Soft.Lead {
		return
	}
	_ = e.raft.ForgetLeader()
	if n.serial == uint64(e.members.self) {
		e.Schedule(0)
		e.campaign()
	}
}

// probeVoters tells the other voters that this replica is here, so that a sleeping leader sends it a heartbeat.
func (g *Group) probeVoters() {
	g.election.Search()
	for _, id := range g.log.Conf.GetVoters() {
		if id != uint64(g.replica) {
			g.probe(id)
		}
	}
}

func (g *Group) probe(id uint64) {
	g.sendNote(id, note{kind: noteWake, commit: g.log.Applied.Index, serial: g.log.Applied.Term})
}

// leaderDied handles the death or restart of the leader's node. delay spreads the elections of many groups.
func (g *Group) leaderDied(node ids.NodeID, delay int) {
	if g.status.Role == Leader || g.status.Leader != 0 && g.members.nodeOf(g.status.Leader) != node {
		return
	}
	slept := !g.sleep.awake
	g.sleep.notified = false
	g.wake()
	_ = g.raft.ForgetLeader()
	g.takeReady()
	g.changed() // a tick in the same turn must not see the dead leader
	switch {
	case g.members.preferred(g.log.Conf.GetVoters()):
		g.election.Schedule(1 + delay)
		g.election.Defer(0)
	case slept && !g.host.alive(node):
		// The logs of a sleeping group are equal, so the preferred replica can win. In an awake group it may be
		// behind, and after a restart it may be on the node that is still starting.
		g.election.Defer(2 * int(g.host.spread.Load()))
	}
}

// beforeStep prepares the group for a message that Raft gets next.
func (g *Group) beforeStep(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgPreVote && m.GetType() != raftpb.MsgVote {
		return
	}
	switch l := g.status.Leader; {
	case l == g.replica:
		g.assertLeadership() // another replica misses this leader
	case l == 0 || g.raft.Soft.RaftState != raft.StateFollower:
	case g.members.dead(uint64(l)):
		_ = g.raft.ForgetLeader() // so that this replica can vote
	case g.sleep.notified && m.GetFrom() == uint64(l) && m.GetTerm() > g.status.Term:
		_ = g.raft.ForgetLeader() // the leader has stepped down while this replica slept
	}
}
