package multiraft

import (
	"slices"
	"sync"
	"time"
)

const (
	// The sync latency is the median of the last syncsKept samples that are younger than syncsMaxAge, if there
	// are at least syncsMin. Samples are syncsApart apart, so that a busy log is judged over seconds.
	syncsMin, syncsKept = 5, 15
	syncsMaxAge         = 20 * time.Second
	syncsApart          = 200 * time.Millisecond
)

// recentSyncs samples the duration of the log writer's syncs.
type recentSyncs struct {
	mu      sync.Mutex
	samples []syncSample // guarded by mu: the oldest first
}

type syncSample struct {
	began time.Time
	took  time.Duration
}

func (r *recentSyncs) observe(began time.Time, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := len(r.samples); n == 0 || began.Sub(r.samples[n-1].began) >= syncsApart {
		r.samples = append(r.samples[max(n+1-syncsKept, 0):], syncSample{began, took})
	}
}

// SyncLatency returns the median duration of recent syncs of the Raft log, or 0 if there were too few. Any
// goroutine may call it.
func (h *Host) SyncLatency() time.Duration {
	r := &h.writer.syncs
	r.mu.Lock()
	defer r.mu.Unlock()
	var took []time.Duration
	for _, s := range r.samples {
		if time.Since(s.began) < syncsMaxAge {
			took = append(took, s.took)
		}
	}
	if len(took) < syncsMin {
		return 0
	}
	slices.Sort(took)
	return max(took[len(took)/2], time.Microsecond)
}
