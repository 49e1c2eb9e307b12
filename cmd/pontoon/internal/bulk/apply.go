package bulk

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// txnOpsMax and txnBytesMax are what a transaction may have, with the defaults of a server.
	txnOpsMax   = 128
	txnBytesMax = 1 << 20
	// spanKeysMax limits the keys of one range deletion, because watchers wait until all of them are deleted.
	spanKeysMax = 1000
	// writers is the number of transactions in flight. Each writer has its own part of the keys, so a prefix that is
	// split uses several leaders.
	writers = 4
	// batchesPerSecond is the least number of transactions that a limited rate is divided into, so that it has no bursts.
	batchesPerSecond = 10
)

// Applied says what has become of the changes.
type Applied struct {
	Created, Replaced, Deleted int64
	LeasedDeleted              int64 // the part of Deleted that had a lease
	// Changed keys were written by others after they were compared. They are left alone.
	Changed   int64
	Conflicts [][]byte // some of those keys
}

// Done is the number of changes that were made.
func (a Applied) Done() int64 { return a.Created + a.Replaced + a.Deleted }

// Apply makes the changes, with at most rate keys per second unless that is 0. It slows down under a write quota, and
// waits for failovers. When ctx ends or a writer fails, it awaits the transactions in flight. After an error, a new
// comparison finds what is left to do. The calls of progress do not overlap.
func (c *Changes) Apply(ctx context.Context, kv pb.KVClient, rate int, progress func(Applied)) (Applied, error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	parts, batchMax := writers, txnOpsMax
	if c.removal {
		parts, batchMax = 1, spanKeysMax // range deletions are so cheap that several writers would outrun watchers
	}
	if rate > 0 {
		batchMax = min(batchMax, max(rate/batchesPerSecond, 1))
	}
	pace := &pacer{rate: rate}
	results := &tally{updated: make(chan struct{}, 1)}
	divided := c.spool.divide(parts)
	finished := make(chan error)
	for _, part := range divided {
		w := &writer{kv: kv, changes: c, pace: pace, results: results, batchSize: batchMax, batchMax: batchMax, opsMax: txnOpsMax}
		go func() { finished <- w.run(ctx, part) }()
	}
	var failure error
	for running := len(divided); running > 0; {
		select {
		case <-results.updated:
		case err := <-finished:
			running--
			if err != nil && failure == nil {
				failure = err
				stop()
			}
		}
		progress(results.snapshot())
	}
	return results.snapshot(), failure
}

// tally collects the results of all writers.
type tally struct {
	updated chan struct{} // has a token after a change

	mu      sync.Mutex
	applied Applied
}

func (t *tally) addDone(batch ...change) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ch := range batch {
		switch {
		case ch.del:
			t.applied.Deleted++
		case ch.guard == 0:
			t.applied.Created++
		default:
			t.applied.Replaced++
		}
		if ch.leased {
			t.applied.LeasedDeleted++
		}
	}
	t.notify()
}

func (t *tally) addConflict(key []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.applied.Changed++
	t.applied.Conflicts = addExample(t.applied.Conflicts, key)
	t.notify()
}

func (t *tally) notify() {
	select {
	case t.updated <- struct{}{}:
	default:
	}
}

func (t *tally) snapshot() Applied {
	t.mu.Lock()
	defer t.mu.Unlock()
	applied := t.applied
	applied.Conflicts = slices.SortedFunc(slices.Values(applied.Conflicts), bytes.Compare)
	return applied
}

// pacer spreads the keys of all writers over time.
type pacer struct {
	rate int // keys per second; 0: unlimited

	mu   sync.Mutex
	next time.Time // when the next batch may start
}

// wait returns when a batch may be sent.
func (p *pacer) wait(ctx context.Context, keys int) error {
	if p.rate > 0 {
		clock.Sleep(ctx, p.reserve(keys))
	}
	return ctx.Err()
}

func (p *pacer) reserve(keys int) (delay time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	delay = max(p.next.Sub(now), 0)
	p.next = now.Add(delay + time.Duration(keys)*time.Second/time.Duration(p.rate))
	return delay
}
