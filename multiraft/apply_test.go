package multiraft

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// testApplyQueue returns a queue with the batches 11-13 and 14-15. Each has one response.
func testApplyQueue() *applyQueue {
	q := &applyQueue{log: testLog(), metrics: NewEtcdMetrics(nil)}
	for _, indexes := range [][]uint64{{11, 12, 13}, {14, 15}} {
		m := &raftpb.Message{Responses: []*raftpb.Message{{}}}
		for _, i := range indexes {
			m.Entries = append(m.Entries, &raftpb.Entry{Index: &i})
		}
		q.add(m)
	}
	return q
}

func TestApplyQueueResumesPostponedEntries(t *testing.T) {
	q := testApplyQueue()
	for i, c := range []struct {
		first uint64
		take  int
		whole bool
	}{{11, 0, false}, {11, 1, false}, {12, 2, true}, {14, 2, true}} {
		ents := q.next()
		q.taken = c.take
		applied, responses := q.finish(ents)
		if ents[0].GetIndex() != c.first || len(applied) != c.take || q.log.Applied.Index != c.first+uint64(c.take)-1 {
			t.Fatalf("step %d: applied %v of %v, up to %d", i, applied, ents, q.log.Applied.Index)
		}
		if (len(responses) > 0) != c.whole || q.dropFinished() != c.whole || !c.whole && q.next() != nil {
			t.Fatalf("step %d: responses %v, waiting %v", i, responses, q.waiting)
		}
		q.waiting = false
	}
	if len(q.batches) > 0 || q.metrics.applied.Load() != 5 {
		t.Errorf("%d batches are left, %d entries were counted", len(q.batches), q.metrics.applied.Load())
	}
}

func TestApplyQueueAbandonLeavesNoBacklog(t *testing.T) {
	q := testApplyQueue()
	q.finish(q.next())
	ents := q.next()
	q.taken = 1
	q.finish(ents)
	q.abandon()
	if committed, applied := q.metrics.committed.Load(), q.metrics.applied.Load(); committed != 5 || applied != 5 || q.dropFinished() {
		t.Errorf("%d entries are committed and %d applied, want 5 and an empty queue", committed, applied)
	}
}
