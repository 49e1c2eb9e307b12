package backup

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
)

// turnPatience is how long a snapshot keeps its turn while the cluster does not respond.
const turnPatience = time.Second

// slot lets one snapshot at a time be made.
type slot struct {
	token   chan struct{} // semaphore of capacity 1
	waiting atomic.Int32  // the snapshots that wait for a download to end
}

func newSlot() *slot { return &slot{token: make(chan struct{}, 1)} }

func (s *slot) acquire(ctx context.Context) error {
	select {
	case s.token <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *slot) release() { <-s.token }

func (s *slot) taken() bool { return len(s.token) > 0 }

// turn is a snapshot's use of a shared slot, and of the memory for sorting. It gives up both while it waits for a range,
// so that the outage does not delay the snapshots of other keys, and then continues where it stopped.
type turn struct {
	s       *Service
	slot    *slot
	held    bool
	sorted  *sorter   // set while the cluster is read
	stalled time.Time // since when the reads have made no progress; zero: they have
	err     error     // of moving the sorter's buffer to disk
}

// take waits for the slot and the memory, unless the snapshot has them.
func (t *turn) take(ctx context.Context) (err error) {
	if t.held || t.err != nil {
		return t.err
	}
	if err := t.slot.acquire(ctx); err != nil {
		return err
	}
	if t.sorted != nil {
		if t.sorted.memory, err = t.s.sortMemory(ctx); err != nil {
			t.slot.release()
			return err
		}
	}
	t.held = true
	return nil
}

// release undoes take, if that is necessary.
func (t *turn) release() {
	if !t.held {
		return
	}
	if t.sorted != nil {
		t.err = t.sorted.sorted.Evict()
		t.sorted.memory.Done()
		t.sorted.memory = budget.Grant{}
	}
	t.held = false
	t.slot.release()
}

// await makes a call that may wait for quorum, and that must not use the sorter. If it succeeds, the turn is held.
func (t *turn) await(ctx context.Context, call func() error) error {
	if t.stalled.IsZero() {
		t.stalled = time.Now()
	}
	patience := turnPatience - time.Since(t.stalled)
	if patience <= 0 {
		t.release()
	}
	released := make(chan struct{})
	timer := time.AfterFunc(patience, func() { t.release(); close(released) })
	err := call()
	if !timer.Stop() {
		<-released
	}
	if err != nil {
		return err
	}
	return t.take(ctx)
}

// inTurn is the Cluster of a snapshot that has a turn.
type inTurn struct {
	Cluster
	turn *turn
}

// Locate implements Cluster.
func (c inTurn) Locate(ctx context.Context, span ids.Span) (ds []*ids.Descriptor, err error) {
	err = c.turn.await(ctx, func() error {
		ds, err = c.Cluster.Locate(ctx, span)
		return err
	})
	return ds, err
}

// Resolved implements Cluster.
func (c inTurn) Resolved(ctx context.Context, d *ids.Descriptor, at ids.Revision) (index uint64, err error) {
	err = c.turn.await(ctx, func() error {
		index, err = c.Cluster.Resolved(ctx, d, at)
		return err
	})
	return index, err
}

// History implements Cluster.
func (c inTurn) History(
	ctx context.Context, d *ids.Descriptor, span ids.Span, floor, to ids.Revision, index uint64, fn func(*kvevent.Event) bool,
) error {
	if err := c.turn.take(ctx); err != nil {
		return err
	}
	err := c.Cluster.History(ctx, d, span, floor, to, index, fn)
	if err == nil {
		c.turn.stalled = time.Time{}
	}
	return err
}
