package multiraft

import (
	"math"

	"github.com/pontoon-kv/pontoon/multiraft/internal/catchup"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftnode"
	"go.etcd.io/raft/v3/raftpb"
)

// This file tells raftlog.Truncator when it may run, and what the followers still need.

// tailTrimBytes is how much a leader keeps in memory between ticks without a check which followers need it.
const tailTrimBytes = 64 << 10

// mayTruncate reports whether applied entries may be deleted. Raft learns that entries are applied only when
// their whole batch is. Until then it reads them before it campaigns, and panics if they are gone.
func (g *Group) mayTruncate() bool { return len(g.toApply.batches) == 0 && !g.appender.installing }

// truncator adds a leader's knowledge of its followers to raftlog.Truncator. It belongs to the worker that holds the
// group, and only reads what it points to.
type truncator struct {
	raftlog.Truncator
	raft          *raftnode.Node
	heartbeats    *quiesce.Heartbeats
	copies        *catchup.Copies
	role          *Role
	electionTicks int
}

// hold returns the lowest index that a live replica has, as far as a leader knows, or math.MaxUint64.
func (t *truncator) hold() uint64 {
	if *t.role != Leader {
		return math.MaxUint64
	}
	return t.raft.LowestMatch(func(id uint64) bool { return t.heartbeats.Responsive(id, t.electionTicks) })
}

// dropUnneeded runs once per tick, and deletes the oldest entries if no replica needs them.
func (t *truncator) dropUnneeded() {
	t.dropReplicated()
	if t.Due() {
		t.updateReplicated()
		t.TruncateOld(t.hold(), t.copies.Hold(), t.electionTicks)
	}
}

// dropReplicated deletes the entries that all replicas have, if they are large enough to be worth a write.
func (t *truncator) dropReplicated() {
	if t.Large() {
		t.updateReplicated()
		t.TruncateReplicated()
	}
}

// updateReplicated sets Replicated on a leader.
func (t *truncator) updateReplicated() {
	if *t.role == Leader {
		t.Replicated = t.raft.Replicated()
	}
}

// carriesReplicated reports whether a message has truncator.Replicated in its RejectHint. Raft does not use
// that field in a leader's messages, and earlier releases ignore it.
func carriesReplicated(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgApp || m.GetType() == raftpb.MsgHeartbeat
}
