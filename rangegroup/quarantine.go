package rangegroup

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// A replica that is inconsistent with the majority is quarantined: it serves nothing until it is removed. The
// quarantine is persisted, and follows the replica's keys through splits and merges.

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
	r.log.Error("replica is inconsistent with the majority; it has stopped serving and will be replaced", zap.Uint64("replica", uint64(r.replica)))
	r.host.counts.Forget()
	turn, _ := r.inbox.push(event{run: func(r *Replica) {
		r.feeds.end(r.errQuarantined(), r.applied.Index, false)
		r.abdicate()
	}})
	if turn {
		r.schedule()
	}
	return true
}

func (r *Replica) errQuarantined() error {
	return &ids.UnavailableError{Range: r.id, Reason: "the replica is inconsistent and is being replaced"}
}

// abdicate transfers the leadership to another voter whenever the quarantined replica leads.
func (r *Replica) abdicate() {
	if l := r.lead; l != nil && !l.fenced {
		r.fence(r.notLeader())
	}
	if g := r.group.Load(); g != nil && r.lead != nil {
		for _, d := range r.desc.Replicas {
			if behind, ok := (*g).Behind(d.Replica); ok && behind == 0 && d.Replica != r.replica && !d.Learner && !d.Leaving {
				(*g).TransferLeader(d.Replica)
				break
			}
		}
	}
	r.host.replicas.After(transferPause, func() {
		if turn, _ := r.inbox.push(event{run: (*Replica).abdicate}); turn {
			r.schedule()
		}
	})
}
