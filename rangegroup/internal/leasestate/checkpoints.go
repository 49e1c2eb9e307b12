package leasestate

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Lease checkpoints work as in etcd. When a lease has run for an interval without a renewal, the leader writes its
// remaining TTL to the record, and a later leader starts from there instead of the full TTL. A renewal removes the
// checkpoint before it is acknowledged. Leases that are renewed more often than the interval cost nothing.
//
// A leader that takes no checkpoints still honors and removes those that it finds.

// A range writes at most checkpointBatch checkpoints every checkpointPause.
const (
	checkpointBatch = 1000
	checkpointPause = 100 * time.Millisecond
)

// checkpoints are the checkpoints that a leader has yet to write.
type checkpoints struct {
	waiting []int64
	last    *Request      // the newest batch
	nextAt  time.Duration // when the next batch may follow
}

// limit returns the TTL that a new leader would give the lease.
func (rec *leaseRecord) limit() time.Duration {
	if rec.checkpoint > 0 {
		return time.Duration(rec.checkpoint) * time.Second
	}
	return rec.duration()
}

// nextCheck returns when a lease expires or needs a checkpoint, unless it is renewed first.
func (t *Records) nextCheck(rec *leaseRecord) time.Duration {
	interval := t.deps.Service.CheckpointInterval()
	if interval == 0 {
		return rec.deadline
	}
	return min(rec.deadline, rec.deadline-rec.limit()+interval)
}

// noteCheckpoint queues a checkpoint of a lease if one is due, and returns when to check the lease again.
func (t *Records) noteCheckpoint(rec *leaseRecord, now time.Duration) time.Duration {
	if next := t.nextCheck(rec); next > now {
		return next
	}
	c := &t.checkpoints
	if len(c.waiting) < t.records.Len() {
		c.waiting = append(c.waiting, rec.id)
	}
	return min(rec.deadline, now+t.deps.Service.CheckpointInterval())
}

// proposeCheckpoints queues the next batch, unless the previous one is still in the queue.
func (t *Records) proposeCheckpoints(now time.Duration) {
	c := &t.checkpoints
	if len(c.waiting) == 0 || now < c.nextAt || c.last != nil && t.deps.Queue.Contains(c.last) {
		return
	}
	n := min(len(c.waiting), checkpointBatch)
	op := &pontoonpb.CheckpointLeasesRequest{Ids: c.waiting[:n:n]}
	c.waiting, c.nextAt = c.waiting[n:], now+checkpointPause
	c.last = t.deps.Queue.PushInternal(op)
}

// checkpoint evaluates a batch. It skips leases that were renewed or revoked since they were queued.
func (t *Records) checkpoint(s *Step, op *pontoonpb.CheckpointLeasesRequest, now time.Duration) {
	for _, id := range op.Ids {
		if rec := t.find(id, 0); rec != nil && !rec.revoking && t.nextCheck(rec) <= now {
			t.setCheckpoint(s, rec, int64(t.remaining(rec, now)/time.Second)+1) // rounded up
		}
	}
}

// setCheckpoint adds the change of a checkpoint to a step, and applies it to the table.
func (t *Records) setCheckpoint(s *Step, rec *leaseRecord, seconds int64) {
	c := &recordChange{rec: rec, checkpoints: true, from: rec.checkpoint, to: seconds}
	t.do(c)
	s.records, s.Entry = append(s.records, c), true
}
