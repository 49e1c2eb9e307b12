package rangegroup

import (
	"context"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/keycount"
	"github.com/pontoon-kv/pontoon/rangegroup/logentry"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

// Each replica of user keys keeps a keycount.Total, so that counting a whole range reads nothing. A replica has
// none after it was opened, got or lost keys, or deleted a span. One goroutine then scans it, and reads count
// by themselves until that is done.

const (
	// recountDelay keeps the scans of stored replicas away from a node's start.
	recountDelay = 30 * time.Second
	// recountPause is the pause after a scan that no read is waiting for, as a multiple of its duration.
	recountPause = 19
)

// recountPriority says how soon a replica is scanned.
type recountPriority int32

const (
	recountNone recountPriority = iota
	recountLater
	recountSoon
)

// recounter has the replicas that wait for a scan. The zero value collects them until it is started.
type recounter struct {
	mu     sync.Mutex
	queues [recountSoon + 1][]*Replica // may have replicas that were promoted or scanned since
	wake   chan struct{}
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// add queues a replica for a scan, unless it is queued with that priority already.
func (c *recounter) add(r *Replica, p recountPriority) {
	if recountPriority(r.recounting.Load()) >= p || !ids.UserSpace.Covers(r.shared.Load().desc.Span) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if recountPriority(r.recounting.Load()) < p {
		r.recounting.Store(int32(p))
		c.queues[p] = append(c.queues[p], r)
	}
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// dropTotal must be called before the replica's keys change in a way that its total cannot follow.
func (r *Replica) dropTotal(p recountPriority) {
	r.total.Store(nil)
	r.host.recounts.add(r, p)
}

// applyToTotal counts the writes of an entry that is being applied.
func (r *Replica) applyToTotal(h *logentry.Header, writes []byte, index uint64) error {
	if len(h.Deletes) > 0 {
		r.dropTotal(recountLater) // a span deletion becomes visible piece by piece
	}
	if t := r.total.Load(); t != nil {
		return t.Apply(writes, index, h.TxnFirst > 0)
	}
	return nil
}

func (c *recounter) start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cancel == nil {
		ctx, cancel := context.WithCancel(context.Background())
		c.wake, c.cancel = make(chan struct{}, 1), cancel
		c.wg.Go(func() { c.run(ctx) })
	}
}

func (c *recounter) stop() {
	c.mu.Lock()
	cancel := c.cancel
	c.mu.Unlock()
	if cancel != nil {
		cancel()
		c.wg.Wait()
	}
}

// next returns the next replica with the given priority, or nil.
func (c *recounter) next(p recountPriority) *Replica {
	c.mu.Lock()
	defer c.mu.Unlock()
	for q := &c.queues[p]; len(*q) > 0; {
		r := (*q)[0]
		(*q)[0], *q = nil, (*q)[1:]
		if r.recounting.CompareAndSwap(int32(p), int32(recountNone)) {
			return r
		}
	}
	return nil
}

func (c *recounter) run(ctx context.Context) {
	pause := time.NewTimer(recountDelay)
	defer pause.Stop()
	for paused := true; ctx.Err() == nil; {
		if r := c.next(recountSoon); r != nil {
			c.scan(ctx, r)
			continue
		}
		if !paused {
			if r := c.next(recountLater); r != nil {
				began := time.Now()
				c.scan(ctx, r)
				paused = true
				pause.Reset(recountPause * time.Since(began))
			}
		}
		select {
		case <-ctx.Done():
		case <-c.wake:
		case <-pause.C:
			paused = false
		}
	}
}

// scan gives a replica a total, unless it has one. After a failure, the next count asks again.
func (c *recounter) scan(ctx context.Context, r *Replica) {
	if r.total.Load() != nil {
		return
	}
	var t *keycount.Total
	var newest ids.Revision
	view, err := r.pin(ctx, func() bool {
		t, newest = keycount.NewTotal(r.desc.Span), r.applied.MaxRevision
		r.total.Store(t)
		return true
	})
	if err != nil {
		r.total.Store(nil)
		return
	}
	defer view.Close()
	// The view may show another replica's keys, or none, once this one is replaced or gone.
	if s := r.shared.Load(); s.gone || s.replaced {
		r.total.Store(nil)
		return
	}
	if err := t.Scan(view, newest, func() bool { return ctx.Err() == nil && r.total.Load() == t }); err != nil {
		r.total.Store(nil)
		r.log.Warn("failed to count the keys of a replica", zap.Error(err))
	}
}

// pinTimeout is how long the worker may take to pin a view.
const pinTimeout = 5 * time.Second

// pin calls begin on the worker, between two entries, and returns a view of the engine as of then. The view is nil
// if begin returns false. After an error, begin is never called.
func (r *Replica) pin(ctx context.Context, begin func() bool) (*storage.View, error) {
	ctx, cancel := context.WithTimeout(ctx, pinTimeout)
	defer cancel()
	var once sync.Once
	var view *storage.View
	done := make(chan struct{})
	turn, ok := r.inbox.push(event{run: func(r *Replica) {
		once.Do(func() {
			if begin() {
				view = r.host.engine.View()
			}
			close(done)
		})
	}})
	if !ok {
		return nil, r.closing()
	}
	if turn {
		r.schedule()
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
	var err error
	once.Do(func() { err = ctx.Err() })
	return view, err
}

// readPart reads a span from the replica's state. counter is nil if no history was used to count.
func (r *Replica) readPart(
	span ids.Span, at, floor ids.Revision, q eval.Query,
) (part eval.Part, counter *keycount.Counter, err error) {
	total, applied := r.total.Load(), r.waits.index.Load()
	if q.CountOnly && total.Of(span) {
		if keys, ok := total.At(at); ok {
			return eval.Part{Count: keys}, nil, nil
		}
	}
	view := r.host.engine.View()
	defer view.Close()
	if span.Single() {
		part, err = eval.ReadPart(view, span, at, q)
		return part, nil, err
	}
	counter = r.host.counts.Counter(view, at, floor)
	if r.total.Load() == total {
		counter.Use(total, applied)
	}
	part, err = eval.ReadPart(countedView{view, counter, r}, span, at, q)
	return part, counter, err
}

// countedView is a view that counts with the help of the replica's total and of earlier counts.
type countedView struct {
	*storage.View
	counter *keycount.Counter
	r       *Replica
}

// Count implements eval.Reader. The revision is the counter's.
func (v countedView) Count(span ids.Span, _ ids.Revision) (int64, error) {
	if v.r.total.Load() == nil {
		v.r.host.recounts.add(v.r, recountSoon)
	}
	return v.counter.Count(span)
}
