package multiraft

import (
	"cmp"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/election"
	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftnode"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// The followers of a sleeping group have no election timer. When the failure detector reports a node, their host wakes
// the groups that it led. A replica must then forget its leader: with CheckQuorum, a replica that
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
	// unreadyTimeouts is for how many election timeouts a replica that cannot apply entries leaves the election to
	// the others. It cannot abstain forever, because it may be the only one with all committed entries.
	unreadyTimeouts = 3
)

// elector starts a replica's campaigns, within the host's limit of elections in flight. It belongs to the worker that
// holds the group.
type elector struct {
	election.Timer
	raft    *raftnode.Node
	log     *raftlog.Log
	members *members
	window  *pacing.Window[*inbox] // the host's elections
	inbox   *inbox                 // gets commandAdmitted
	failover
	hadLeader bool // since the replica was opened
}

// failover is the state that lets a group replace a dead leader in one round, without waiting for a timer. It only
// delays, drops or sends pre-votes, so it cannot affect safety. A new leader resets it.
type failover struct {
	// premature is the last pre-vote that arrived before this replica was orphaned. Nodes notice a death at
	// different times, so it is handled again when this one does.
	premature *raftpb.Message
	orphaned  bool // the leader's node is down
	yielding  bool // a better candidate is campaigning, so granted pre-votes are dropped until the next tick
	waited    int  // ticks without a leader
}

// compete handles a rival's pre-vote. Of several candidates, only the one with the newest log and then the lowest ID
// continues, so that they do not split the vote. A rival whose log is behind may be unable to win, so in a failover this
// replica campaigns too.
func (e *elector) compete(m *raftpb.Message, writing bool) {
	s, last := e.raft.BasicStatus(), e.log.Last()
	lastTerm, err := e.log.Term(last)
	if err != nil || s.Lead != 0 || m.GetTerm() <= s.GetTerm() {
		return
	}
	switch ahead := cmp.Or(cmp.Compare(lastTerm, m.GetLogTerm()), cmp.Compare(last, m.GetIndex())); {
	case ahead < 0, ahead == 0 && m.GetFrom() < uint64(e.members.self):
		e.yielding = true
	case !e.orphaned:
	case ahead > 0 && !e.yielding && !e.Scheduled() && !writing && s.RaftState != raft.StateCandidate && e.members.hasQuorum():
		e.campaign()
	}
}

// restartsOnProbe reports whether a candidate campaigns again when another replica probes it, which may have missed the
// request for its vote. In a failover that is rather a rejected rival, and a second campaign would depose the winner of
// the first. So it restarts only if the probe's commit index has ended its campaign (see hearCommitted).
func (e *elector) restartsOnProbe() bool {
	return e.Scheduled() && (!e.orphaned || e.raft.BasicStatus().RaftState == raft.StateFollower)
}

// heardLeader records a message from the leader.
func (e *elector) heardLeader() {
	e.Heard()
	e.premature = nil
}

// campaign starts an election, and schedules another one in case it fails.
func (e *elector) campaign() {
	e.yielding = false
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

// withholds reports whether an outgoing message is a pre-vote that has to wait.
func (g *Group) withholds(m *raftpb.Message) bool {
	if m.GetType() == raftpb.MsgPreVote && g.election.waited < unreadyTimeouts*g.host.electionTicks && g.host.cfg.Unready(g.r) {
		return true
	}
	return g.election.queued(m)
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
	slept, down, premature := !g.sleep.awake, !g.host.alive(node), g.election.premature
	// A follower without a leader may have just voted, and must give that election time.
	undecided := g.status.Leader != 0 || g.raft.Soft.RaftState == raft.StatePreCandidate
	g.sleep.notified = false
	g.wake()
	_ = g.raft.ForgetLeader()
	g.takeReady()
	g.changed() // a tick in the same turn must not see the dead leader
	g.election.failover = failover{orphaned: down}
	switch preferred := g.members.preferred(g.log.Conf.GetVoters()); {
	case preferred && down && undecided && delay == 0:
		g.election.Schedule(0)
		g.election.campaign()
	case preferred:
		g.election.Schedule(1 + delay)
		g.election.Defer(0)
	case down && premature != nil:
		g.election.compete(premature, g.appender.inFlight > 0)
		g.raft.Step(premature)
	case down && slept:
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
		g.election.orphaned = true
	case g.sleep.notified && m.GetFrom() == uint64(l) && m.GetTerm() > g.status.Term:
		_ = g.raft.ForgetLeader() // the leader has stepped down while this replica slept
	}
	switch {
	case m.GetType() != raftpb.MsgPreVote || g.status.Role == Leader:
	case g.election.orphaned:
		g.election.compete(m, g.appender.inFlight > 0)
	default:
		g.election.premature = m
		if g.raft.BasicStatus().RaftState == raft.StatePreCandidate { // both have timed out in the same tick
			g.election.compete(m, g.appender.inFlight > 0)
		}
	}
}
