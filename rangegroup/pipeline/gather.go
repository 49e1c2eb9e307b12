package pipeline

import (
	"slices"
	"time"
)

// Every log entry costs each replica about as much as several puts. On a saturated node, a range with concurrent
// writers therefore rests after it has begun a batch, so that the next one is larger.

const (
	// restLingers is the rest in multiples of the node's linger. A write passes about this many queues that linger.
	restLingers = 8
	// restEnough is the number of waiting requests that ends a rest.
	restEnough = 128
)

// beginRest is called for each new batch. A lone writer would gain nothing from a rest, and steps hold locks.
func (pl *Pipeline) beginRest(s *batch) {
	pl.restUntil = time.Time{}
	if rest := restLingers * pl.deps.Pace.Linger(); rest > 0 && len(s.items) > 1 && !s.steps && s.bytes < batchBytesMax/8 {
		pl.restUntil = pl.deps.Now().Add(rest)
		pl.owner.Turn(rest + time.Microsecond)
	}
}

// restsFor returns how many more requests would end the rest, or 0 if the range does not rest.
func (pl *Pipeline) restsFor() int {
	if pl.restUntil.IsZero() || len(pl.queue) >= restEnough || !pl.deps.Now().Before(pl.restUntil) ||
		slices.ContainsFunc(pl.queue, func(p *Proposal) bool { return p.Kind.Step() }) {
		return 0
	}
	return restEnough - len(pl.queue)
}
