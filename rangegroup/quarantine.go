package rangegroup

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// A replica that is inconsistent with the majority is quarantined: it serves nothing until it is removed. The
// quarantine is persisted, and follows the replica's keys through splits and merges.
//
// So is a replica with a corrupt block, for which the engine keeps the record (storage.Damage). Its log is intact, so it
// still votes and acknowledges entries. One intact replica is therefore enough to serve the range, and to repair it.

// abdicateEvery is how long a quarantined leader waits for a voter to take over, before it asks the next one.
const abdicateEvery = 300 * time.Millisecond

// Quarantine stops an inconsistent replica from serving. If it leads, it transfers the leadership. The caller must
// arrange for the replica's removal.
func (h *Host) Quarantine(id ids.RangeID, replica ids.ReplicaID) {
	r := h.replicas.Get(id)
	if r == nil || r.replica != replica || !r.quarantine() {
		return
	}
	h.metrics.fenced.Inc()
	b := h.engine.NewBatch()
	defer b.Close()
	b.SetQuarantined(id, replica)
	if err := b.Commit(true); err != nil {
		r.log.Error("failed to store the quarantine of a replica", zap.Error(err))
	}
}

// Quarantined returns the ranges whose local replicas are quarantined.
func (h *Host) Quarantined() (out []*ids.Descriptor) {
	for _, r := range h.replicas.All() {
		if r.quarantined.Load() {
			out = append(out, r.shared.Load().desc)
		}
	}
	return out
}

// quarantineDamaged quarantines the replicas that have a corrupt block.
func quarantineDamaged(h *Host) {
	for _, r := range h.replicas.All() {
		quarantineIfDamaged(r)
	}
}

func damaged(r *Replica) bool { return r.host.engine.Damage.Affects(r.shared.Load().desc.Span) }

func quarantineIfDamaged(r *Replica) {
	if damaged(r) {
		r.quarantine()
	}
}

// loadQuarantine restores a persisted quarantine. It is called before the replica starts.
func (r *Replica) loadQuarantine() error {
	stored, err := r.host.engine.Quarantined(r.id, r.replica)
	if stored {
		r.quarantine()
	}
	return err
}

// quarantine stops the replica from serving. It returns false if it was quarantined already.
func (r *Replica) quarantine() bool {
	if r.quarantined.Swap(true) {
		return false
	}
	r.log.Error("replica is corrupt, or inconsistent with the majority; it has stopped serving and will be replaced", zap.Uint64("replica", uint64(r.replica)))
	r.host.counts.Forget()
	turn, _ := r.inbox.push(event{run: withdraw})
	if turn {
		r.schedule()
	}
	return true
}

// withdraw ends the feeds and the leadership of a quarantined replica. It runs on the worker.
func withdraw(r *Replica) {
	r.feeds.end(r.errQuarantined(), r.applied.Index, false)
	r.abdicate()
}

// metDamage reports whether the worker's read has failed on a corrupt block, and quarantines the replica at once if so. The
// caller then skips its work, because an error would stop the replica, and the repair may need its vote.
func metDamage(r *Replica, err error) bool {
	if err == nil || !ids.Retryable(err) {
		return false
	}
	r.quarantine()
	withdraw(r)
	return true
}

func (r *Replica) errQuarantined() error {
	return &ids.UnavailableError{Range: r.id, Reason: "the replica is corrupt or inconsistent, and is being replaced"}
}

// abdicate makes a quarantined replica give up the leadership, if it has it. It may have to win an election first,
// because only a leader can pass the longest log on.
func (r *Replica) abdicate() {
	if r.lead == nil || r.lead.offering {
		return
	}
	if !r.lead.fenced {
		r.fence(r.notLeader())
	}
	r.lead.offering = true
	r.lead.offer(r, 0)
}

// offer transfers the leadership to the other voters in turn until the term ends, because quarantined ones decline.
func (l *lead) offer(r *Replica, attempt int) {
	if r.lead == nil || r.lead.term != l.term {
		return
	}
	if g := r.group.Load(); g != nil {
		ready := slices.DeleteFunc(slices.Clone(r.desc.Replicas), func(d ids.ReplicaDesc) bool {
			behind, ok := (*g).Behind(d.Replica)
			return !ok || behind > 0 || d.Replica == r.replica || d.Learner || d.Leaving
		})
		if len(ready) > 0 {
			(*g).TransferLeader(ready[attempt%len(ready)].Replica)
		}
	}
	r.host.replicas.After(abdicateEvery, func() {
		if turn, _ := r.inbox.push(event{run: func(r *Replica) { l.offer(r, attempt+1) }}); turn {
			r.schedule()
		}
	})
}
