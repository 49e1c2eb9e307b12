package pace

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
)

// A saturated node does not batch automatically: every frame, sync and log entry holds only what happens to be queued,
// and their fixed costs take the CPU that requests need. So while the CPUs are saturated, a queue whose last send had
// several items waits a little before the next. That delay is the linger. It grows until the CPUs have headroom, and is
// zero on a node that is not saturated.

const (
	// The linger grows while CPU utilization is above the first value, shrinks below the second, and ends below the
	// third.
	growFrom, shrinkBelow, endBelow = 0.95, 0.92, 0.6
	// The bounds of the linger, the delay between two sends. Timers are no more precise than lingerMin.
	lingerMin = 500 * time.Microsecond
	lingerMax = 32 * time.Millisecond
	// lingerStep limits one increase, so that a long linger does not overshoot and leave the CPUs idle.
	lingerStep = 6 * time.Millisecond
	// AdjustEvery is how often a busy node adjusts its linger. An idle one checks once a second.
	AdjustEvery = 250 * time.Millisecond
)

// Linger returns how long a busy queue should wait between two sends, or 0 if the node is not saturated.
func (m *Meter) Linger() time.Duration {
	if m == nil {
		return 0
	}
	return time.Duration(m.linger.Load())
}

// Backpressure returns the minimum interval between calls that a server should impose on its callers, given its calls
// in progress. A saturated server has no CPU time for more calls, but a lone caller has nothing to batch.
func (m *Meter) Backpressure(unanswered int) time.Duration {
	if unanswered > 1 {
		return m.Linger()
	}
	return 0
}

// Spacing returns the least time between two messages to the same peer, for a node that keeps exchanging messages
// with many. So their total rate does not grow with the number of peers.
func (m *Meter) Spacing(peers int) time.Duration {
	const free, each = 4, 250 * time.Microsecond
	d := 2 * m.Linger()
	if peers > free {
		d += time.Duration(peers) * each
	}
	return d
}

// Adjust sets the linger for the share of its CPUs that the node has used since the last call. It stays below limit.
func (m *Meter) Adjust(use float64, limit time.Duration) {
	d := m.Linger()
	switch {
	case use >= growFrom:
		d = max(min(2*d, d+lingerStep), lingerMin)
	case use < endBelow, use < shrinkBelow && d <= lingerMin:
		d = 0
	case use < shrinkBelow:
		d = max(d*3/4, lingerMin)
	}
	m.linger.Store(int64(min(d, limit, lingerMax)))
}

// Govern adjusts the linger until ctx ends. read returns how many CPUs the node has used since the last call, and how
// many it may use, or 0 if that is unknown.
func (m *Meter) Govern(ctx context.Context, read func() (used, cpus float64), limit time.Duration) {
	defer m.linger.Store(0)
	for every := time.Second; clock.Rest(ctx, every); {
		use := 0.0
		if used, cpus := read(); cpus > 0 {
			use = used / cpus
		}
		m.Adjust(use, limit)
		if every = time.Second; use >= endBelow {
			every = AdjustEvery
		}
	}
}

// Pause makes a sender linger after it has sent a batch. A batch of one item shows no concurrency, and a large one has
// amortized its fixed costs, so neither is followed by a pause. A signal on urgent, which may be nil, ends the pause.
func Pause(ctx context.Context, linger time.Duration, items, bytes int, urgent <-chan struct{}) {
	if linger == 0 || items <= 1 || bytes >= batchBytesEnough {
		return
	}
	timer := time.NewTimer(linger)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-urgent:
	case <-ctx.Done():
	}
}

const batchBytesEnough = 64 << 10
