// Package cpu measures CPU load: Pressure lets background work yield to requests, and Meter reports usage for
// rebalancing.
package cpu

import (
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

var simulated atomic.Pointer[func() (used, cpus float64)]

// Simulate makes Pressure follow read, so that a simulation does not depend on the load of its host.
// It affects the whole process, until it is called with nil.
func Simulate(read func() (used, cpus float64)) {
	if read == nil {
		simulated.Store(nil)
	} else {
		simulated.Store(&read)
	}
}

// Simulated reports whether Simulate is in effect.
func Simulated() bool { return simulated.Load() != nil }

// Pressure detects CPU saturation from the Go scheduler's latency. The zero value is ready for concurrent use.
type Pressure struct {
	mu     sync.Mutex
	at     time.Time
	sample []metrics.Sample
	last   []uint64
	short  bool
}

const (
	every = 50 * time.Millisecond
	// waitMax is the 99th percentile of scheduling latency above which the CPUs count as saturated.
	waitMax = 1e-3 // seconds
)

// Short reports whether the CPUs were recently saturated. It is cheap, because it caches its result briefly.
func (p *Pressure) Short() bool {
	if read := simulated.Load(); read != nil {
		used, cpus := (*read)()
		return cpus > 0 && used >= cpus
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.at) < every {
		return p.short
	}
	p.at = now
	if p.sample == nil {
		p.sample = []metrics.Sample{{Name: "/sched/latencies:seconds"}}
	}
	metrics.Read(p.sample)
	if p.sample[0].Value.Kind() != metrics.KindFloat64Histogram {
		return false
	}
	h := p.sample[0].Value.Float64Histogram()
	var all, long uint64
	for i, n := range h.Counts {
		if i < len(p.last) {
			n -= p.last[i]
		}
		if all += n; h.Buckets[i] >= waitMax {
			long += n
		}
	}
	p.last = append(p.last[:0], h.Counts...)
	p.short = long*100 > all
	return p.short
}
