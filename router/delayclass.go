package router

import (
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/router/replicas"
)

// A get waits for the writes that its range has in flight, and a reply waits for all its gets. So a range that commits
// slowly, because its followers are distant or have slow disks, must not share batches with the other ranges of its
// leader's node. Replies report each get's wait, and only ranges with similar waits share a batch. Batching by range
// instead would multiply the calls of a cluster in which all ranges are slow. TestBystanderOfDistantFollowers fails
// without these classes.

const (
	// delayUnitMin keeps ordinary syncs in class 0, however fast the network is.
	delayUnitMin = 2 * time.Millisecond
	// delayMemory is how long a range stays in its class. Between two writes, even a slow range responds at once.
	delayMemory = 5 * time.Second
)

// getsKey identifies the gets that may share a batch.
type getsKey struct {
	replicas.Choice // a follower gets separate batches for each leader, so that no get waits for another range's leader
	class           int
}

// delayClass is the order of magnitude of a range's recent waits. In class n, they are at least 4ⁿ times as long as the
// rest of a call. The zero value is class 0.
type delayClass struct{ peak atomic.Pointer[delayPeak] }

type delayPeak struct {
	class int
	until time.Time
}

func (d *delayClass) at(now time.Time) int {
	if p := d.peak.Load(); p != nil && now.Before(p.until) {
		return p.class
	}
	return 0
}

// observe records the wait of a get, and how long its call would have taken without any waits.
func (d *delayClass) observe(now time.Time, wait, rest time.Duration) {
	class := (bits.Len64(uint64(wait/max(rest, delayUnitMin))) - 1) / 2
	if class > 0 && class >= d.at(now) {
		d.peak.Store(&delayPeak{class, now.Add(delayMemory)})
	}
}

// classify updates the classes of a batch's ranges from its reply.
func (b *batch) classify(took time.Duration) {
	var longest time.Duration
	for _, result := range b.reply.results {
		longest = max(longest, result.wait)
	}
	if longest == 0 {
		return
	}
	now := time.Now()
	for _, g := range b.gets {
		g.route.delay.observe(now, b.reply.results[g.item].wait, took-longest)
	}
}
