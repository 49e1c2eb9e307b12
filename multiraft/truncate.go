package multiraft

import (
	"math"

	"go.etcd.io/raft/v3/raftpb"
)

// This file tells raftlog.Truncator when it may run, and what the followers still need.

// tailTrimBytes is how much a leader keeps in memory between ticks without a check which followers need it.
const tailTrimBytes = 64 << 10

// hold returns the lowest index that a live replica has, as far as a leader knows, or the greatest number.
func (g *Group) hold() uint64 {
	if g.status.Role != Leader {
		return math.MaxUint64
	}
	return g.raft.LowestMatch(func(id uint64) bool { return g.sender.heartbeats.Responsive(id, g.host.electionTicks) })
}

// mayTruncate reports whether applied entries may be deleted. Raft learns that entries are applied only when
// their whole batch is. Until then it reads them before it campaigns, and panics if they are gone.
func (g *Group) mayTruncate() bool { return len(g.toApply.batches) == 0 && !g.appender.installing }

// maybeTruncate runs once per tick, and truncates the log if no replica needs its oldest entries.
func (g *Group) maybeTruncate() {
	g.truncator.Tick()
	g.truncateReplicated()
	if g.mayTruncate() && g.truncator.Due() {
		g.truncator.TruncateOld(g.hold(), g.host.electionTicks)
	}
}

// truncateReplicated deletes the entries that all replicas have, if they are large enough to be worth a write.
func (g *Group) truncateReplicated() {
	if g.truncator.Large() && g.mayTruncate() {
		g.updateReplicated()
		g.truncator.TruncateReplicated()
	}
}

// updateReplicated sets truncator.Replicated on a leader.
func (g *Group) updateReplicated() {
	if g.status.Role == Leader {
		g.truncator.Replicated = g.raft.Replicated()
	}
}

// carriesReplicated reports whether a message has truncator.Replicated in its RejectHint. Raft does not use
// that field in a leader's messages, and earlier releases ignore it.
func carriesReplicated(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgApp || m.GetType() == raftpb.MsgHeartbeat
}
