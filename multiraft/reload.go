package multiraft

import (
	"github.com/pontoon-kv/pontoon/multiraft/internal/election"
	"go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"
)

// A leader cannot take back an early entry and keep leading: a follower may have stored it, and the next entry
// would have the same index and term. Nor is it enough to step down: raft would still have the entry, and could
// win the next election with it. So the replica does what a crash would do. It drops everything that its log
// writer has not received, and starts a new raft from the rest.

// reload drops the held log writes and all unsent messages, and makes this replica a follower.
func (g *Group) reload() {
	if g.raft.Leads(g.early.Term) {
		g.resign()
	}
	if jobs := g.early.Held(); len(jobs) > 0 {
		g.log.Cut(jobs[0].prevLast + 1)
	}
	g.early = nil
	g.sender.queue.outgoing, g.sender.queue.held = nil, nil // they would leave without a stamp
	g.local = nil
	g.toApply.abandon() // the new raft delivers them again
	// The followers alone may have committed entries that this replica has just dropped.
	old := g.appender.hard
	g.appender.hard = newHardState(old.GetTerm(), old.GetVote(), min(old.GetCommit(), g.log.Last()))
	if err := g.raft.Start(g.appender.hard); err != nil {
		panic(err) // for endTurn
	}
	// The new raft takes the whole log for durable, so it stays idle until the log writer has caught up.
	g.reloading = g.appender.inFlight > 0
	g.status.Last, g.status.Commit = g.log.Last(), g.appender.hard.GetCommit()
	// In case the successor's log is too short to win.
	g.election.Schedule(election.RetryTicks + 2)
	g.host.metrics.reloads.Inc()
	g.host.log.Debug("dropped unproven entries and stepped down", zap.Uint64("range", uint64(g.r)))
}

// resign tells the followers that this leader's term is over, and which of them should campaign. Otherwise they
// would wait for an election timeout.
func (g *Group) resign() {
	n := note{kind: noteResigned, from: uint64(g.replica), term: g.early.Term, serial: g.raft.Successor()}
	g.raft.Peers(func(id uint64, _ tracker.Progress) { g.sender.send(id, n.encode()) })
}
