package bulk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	// writersPerLeader is the number of transactions in flight to each node that leads some of the keys.
	writersPerLeader = 4
	// writersMax limits their memory: in a larger cluster, each leader gets fewer.
	writersMax = 48
	// batchesPerSecond is the least number of transactions that a limited rate is divided into, so that it has no bursts.
	batchesPerSecond = 10
)

// Applied says what has become of the changes.
type Applied struct {
	Created, Replaced, Deleted int64
	LeasedDeleted              int64 // the part of Deleted that had a lease
	// Changed keys were written or deleted by others after they were compared. They are left alone.
	Changed    int64
	Rejected   int64   // by the server, such as for their size
	rejections []error // the first ones
}

// Done is the number of changes that were made.
func (a Applied) Done() int64 { return a.Created + a.Replaced + a.Deleted }

// Settled is the number of changes that were made or given up.
func (a Applied) Settled() int64 { return a.Done() + a.Changed + a.Rejected }

// outcome is what a writer reports about some changes.
type outcome struct {
	done     []change
	revision int64 // at which they were made

	conflict []byte // a key that was left alone
	reason   Reason

	rejection error
}

// Apply makes the changes, with at most rate keys per second unless that is 0. It slows down under a write quota, and
// waits for failovers. When ctx ends or a writer fails, it awaits the transactions in flight. After an error, a new
// comparison finds what is left to do. Keys that the server rejects make it fail only at the end. The calls of progress
// do not overlap.
func (c *Changes) Apply(ctx context.Context, kv pb.KVClient, ranges []Range, rate int, progress func(Applied)) (Applied, error) {
	writers, err := c.writers(kv, ranges, rate)
	if err == nil && c.Create > 0 {
		err = c.deletions.catchUp(ctx)
	}
	if err != nil {
		return Applied{}, err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	results, finished := make(chan outcome), make(chan error)
	for _, w := range writers {
		w.results = results
		go func() { finished <- w.run(ctx) }()
	}
	t := &tally{conflicts: &c.Conflicts}
	defer t.created.close()
	var failure error
	for running := len(writers); running > 0; {
		select {
		case result := <-results:
			err = t.add(result)
			progress(t.Applied)
		case err = <-finished:
			running--
		}
		if err != nil && failure == nil {
			failure = err
			stop()
		}
	}
	if failure == nil && t.Created > 0 {
		failure = t.findRevived(ctx, c.deletions)
	}
	return t.Applied, cmp.Or(failure, t.rejectionError())
}

// writers divides the changes.
func (c *Changes) writers(kv pb.KVClient, ranges []Range, rate int) (writers []*writer, _ error) {
	batchMax := txnOpsMax
	if c.removal {
		batchMax = spanKeysMax
	}
	if rate > 0 {
		batchMax = min(batchMax, max(rate/batchesPerSecond, 1))
	}
	pace := &pacer{rate: rate}
	add := func(parts []spoolPart, ordered bool) {
		writers = append(writers, &writer{
			kv: kv, changes: c, parts: parts, ordered: ordered, pace: pace,
			batchSize: batchMax, batchMax: batchMax, opsMax: txnOpsMax,
		})
	}
	if c.removal { // range deletions are so cheap that several writers would outrun watchers
		add([]spoolPart{c.spool.all()}, false)
		return writers, nil
	}
	add([]spoolPart{c.ordered.all()}, true)
	work, err := c.spool.divide(ranges)
	for _, parts := range work {
		add(parts, false)
	}
	return writers, err
}

// tally collects the outcomes of all writers.
type tally struct {
	Applied
	conflicts *Conflicts
	created   spool // the keys, each with the revision of its creation as the guard
}

func (t *tally) add(result outcome) error {
	switch {
	case result.conflict != nil:
		t.Changed++
		return t.conflicts.add(result.conflict, result.reason)
	case result.rejection != nil:
		t.Rejected++
		if len(t.rejections) < examplesMax {
			t.rejections = append(t.rejections, result.rejection)
		}
	}
	for _, ch := range result.done {
		switch {
		case ch.creates():
			t.Created++
			if err := t.created.add(change{key: ch.key, guard: result.revision}); err != nil {
				return err
			}
		case ch.del:
			t.Deleted++
		default:
			t.Replaced++
		}
		if ch.leased {
			t.LeasedDeleted++
		}
	}
	return nil
}

// findRevived adds a conflict for each key that was created before the watch had seen its deletion.
func (t *tally) findRevived(ctx context.Context, d *deletions) error {
	if err := cmp.Or(t.created.flush(), d.catchUp(ctx)); err != nil {
		return err
	}
	return t.created.all().each(func(creation change) error {
		deleted, err := d.of(creation.key)
		if deleted != 0 && deleted < creation.guard {
			return t.conflicts.add(creation.key, Revived)
		}
		return err
	})
}

func (t *tally) rejectionError() error {
	named := errors.Join(t.rejections...)
	if more := t.Rejected - int64(len(t.rejections)); more > 0 {
		return fmt.Errorf("%w; and %d more", named, more)
	}
	return named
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
