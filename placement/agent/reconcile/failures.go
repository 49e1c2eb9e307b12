package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// missingAfter is how long a listed voter must be absent to count as failed. The directory and a node learn of a
// split or a merge at slightly different times.
const missingAfter = 3 * time.Second

type replicaKey struct {
	r       ids.RangeID
	replica ids.ReplicaID
}

// failures tracks since when replicas have been stopped or missing.
type failures struct {
	mu               sync.Mutex
	stopped, missing map[replicaKey]time.Time
	// compared is when the directory last confirmed missing. An absence ages only up to then.
	compared time.Time
}

// noteLocal records what the node knows without the directory.
func (f *failures) noteLocal(local []Replica) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var stopped []replicaKey
	for _, own := range local {
		key := replicaKey{own.Desc.ID, own.ID}
		delete(f.missing, key)
		if own.Stopped {
			stopped = append(stopped, key)
		}
	}
	f.stopped = carryOver(f.stopped, stopped)
}

func (f *failures) noteMissing(missing []replicaKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.missing, f.compared = carryOver(f.missing, missing), time.Now()
}

// carryOver returns the start times of the current failures.
func carryOver(before map[replicaKey]time.Time, current []replicaKey) map[replicaKey]time.Time {
	since, now := make(map[replicaKey]time.Time, len(current)), time.Now()
	for _, key := range current {
		since[key] = cmp.Or(before[key], now)
	}
	return since
}

// Failed returns the stopped and the missing replicas as of the last pass, by range.
func (r *Reconciler) Failed() (failed []*pontoonpb.FailedReplica) {
	f := &r.failures
	f.mu.Lock()
	defer f.mu.Unlock()
	add := func(key replicaKey, stopped bool, age time.Duration) {
		failed = append(failed, &pontoonpb.FailedReplica{
			RangeId: uint64(key.r), Replica: uint64(key.replica), Stopped: stopped, SinceMs: age.Milliseconds(),
		})
	}
	for key, since := range f.stopped {
		add(key, true, time.Since(since))
	}
	for key, since := range f.missing {
		if age := f.compared.Sub(since); age >= missingAfter {
			add(key, false, age)
		}
	}
	slices.SortStableFunc(failed, func(a, b *pontoonpb.FailedReplica) int { return cmp.Compare(a.RangeId, b.RangeId) })
	return failed
}

// Check returns an error while the node has failed replicas.
func (r *Reconciler) Check() error {
	failed := r.Failed()
	if len(failed) == 0 {
		return nil
	}
	return fmt.Errorf("the replica of range %d is stopped or missing (%d in total on this node); see pontoon cluster status",
		failed[0].RangeId, len(failed))
}
