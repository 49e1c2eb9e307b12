package multiraft

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
)

// apply calls the state machine with committed entries, unless an earlier entry waits.
func (g *Group) apply() {
	q := &g.toApply
	for ents := q.next(); ents != nil; ents = q.next() {
		g.tracer.emit(rafttrace.BeforeApply, g.status.Term, ents)
		g.guard.stateMachine(func() error { return g.sm.Apply(g, ents) })
		applied, responses := q.finish(ents)
		if len(applied) > 0 {
			g.status.Applied = g.log.Applied.Index
			g.truncator.Applied(applied)
			g.tracer.emit(rafttrace.AfterApply, g.status.Term, applied)
		}
		for _, r := range responses {
			g.raft.Step(r)
		}
	}
	if q.dropFinished() && g.mayTruncate() {
		g.truncator.dropReplicated()
	}
}

// applyQueue has the committed entries that the state machine has yet to apply, in Raft's batches. It advances
// Log.Applied, and belongs to the worker that holds the group.
type applyQueue struct {
	log     *raftlog.Log
	metrics *EtcdMetrics

	batches  []*raftpb.Message // of type MsgStorageApply
	finished int               // how many of them are applied; see dropFinished
	taken    int               // how many entries the current Apply takes; see Group.Later
	waiting  bool              // the postponed entries wait for a Schedule
}

func (q *applyQueue) add(m *raftpb.Message) {
	q.batches = append(q.batches, m)
	q.metrics.committed.Add(uint64(len(m.GetEntries())))
}

// ready reports whether there are entries that can be applied now.
func (q *applyQueue) ready() bool { return !q.waiting && q.finished < len(q.batches) }

// postponedBytesMax bounds the entries that a follower accepts while it cannot apply any. They stay in memory.
var postponedBytesMax = threshold.New("multiraft.postponedBytesMax", 4<<20, 4<<10)

// full reports whether a follower must drop further entries.
func (q *applyQueue) full() bool {
	return len(q.batches) > 0 && q.log.TailBytes() >= int64(postponedBytesMax.Get())
}

// next returns the unapplied entries of the first batch, or nil if the queue is not ready. finish must follow.
func (q *applyQueue) next() []*raftpb.Entry {
	if !q.ready() {
		return nil
	}
	ents := q.batches[q.finished].GetEntries()
	skip := q.log.Applied.Index + 1 - ents[0].GetIndex() // applied before the others were postponed
	if skip >= uint64(len(ents)) {
		panic(fmt.Sprintf("raft asked to apply entry %d after entry %d", ents[0].GetIndex(), q.log.Applied.Index))
	}
	ents = ents[skip:]
	q.taken = len(ents)
	return ents
}

// finish records that the state machine has seen the entries from next, and returns those that it has applied. If it
// has postponed none, finish also returns the batch's responses to Raft.
func (q *applyQueue) finish(ents []*raftpb.Entry) (applied []*raftpb.Entry, responses []*raftpb.Message) {
	if q.taken > 0 {
		q.metrics.applied.Add(uint64(q.taken))
		applied = ents[:q.taken]
		last := applied[len(applied)-1]
		q.log.Applied = storage.EntryID{Term: last.GetTerm(), Index: last.GetIndex()}
	}
	if q.waiting = q.taken < len(ents); !q.waiting {
		responses = q.batches[q.finished].GetResponses()
		q.finished++
	}
	return applied, responses
}

// dropFinished removes the applied batches, and reports whether there were any.
func (q *applyQueue) dropFinished() bool {
	n := q.finished
	q.batches, q.finished = slices.Delete(q.batches, 0, n), 0
	return n > 0
}

// abandon forgets all entries. They count as applied, so that the metrics do not show a backlog forever.
func (q *applyQueue) abandon() {
	for _, m := range q.batches {
		ents := m.GetEntries()
		if last := ents[len(ents)-1].GetIndex(); last > q.log.Applied.Index {
			q.metrics.applied.Add(min(uint64(len(ents)), last-q.log.Applied.Index))
		}
	}
	q.batches, q.finished = nil, 0
}
