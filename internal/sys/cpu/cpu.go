// Package cpu measures how busy the CPUs are: for work that can wait while others need them (Pressure), and
// for the cluster, which moves work to other nodes (Meter).
package cpu

import (
	"runtime/metrics"
	"sync"
	"time"
)

// Pressure reports whether CPUs are short: runnable goroutines then wait for one. The zero value is usable,
// and its method may be called concurrently.
type Pressure struct {
	mu     sync.Mutex
	at     time.Time
	sample []metrics.Sample
	last   []uint64
	short  bool
}

const (
	every = 50 * time.Millisecond
	// waitMax is the wait that is too long, if more than one in a hundred waits is as long.
	waitMax = 1e-3 // seconds
)

// Short reports whether CPUs were short in the last moments. It is cheap, because it measures only now and
// then.
func (p *Pressure) Short() bool {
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
