package batching

import (
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
)

// destination decides when the batches for one destination are sent.
type destination[K comparable, T any] struct {
	cfg      *Config[K, T]
	patience pace.Patience

	mu      sync.Mutex     // guards the rest
	waiting []*Batch[K, T] // not sent yet; all but the last are full
	flying  []*Batch[K, T] // oldest first
	flow    Flow
	sending bool      // a goroutine is in flush's loop
	stuckAt time.Time // after this time, another batch may overtake those in flight
	timer   *time.Timer
	wakeAt  time.Time // when the timer fires; zero if it is not running
}

func (d *destination[K, T]) idle() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.flow.Requests == 0
}

// flush sends the batches that are due. One goroutine at a time runs the loop, so calls that finish at once do not recurse.
func (d *destination[K, T]) flush() {
	d.mu.Lock()
	for len(d.waiting) > 0 && !d.sending && d.dueLocked() {
		b := d.takeLocked()
		d.sending = true
		d.mu.Unlock()
		d.cfg.Send(b)
		d.mu.Lock()
		d.sending = false
	}
	d.mu.Unlock()
}

// dueLocked reports whether the first waiting batch may be sent. If not, it arranges another attempt.
func (d *destination[K, T]) dueLocked() bool {
	switch f := &d.flow; {
	case len(d.waiting) > 1:
		return true
	case f.Window.Throttled(f.Calls):
		return false
	case f.Calls == 0, !time.Now().Before(d.stuckAt), d.cfg.Overlap != nil && d.cfg.Overlap(f):
		return true
	}
	d.wakeLocked(d.stuckAt)
	return false
}

// takeLocked moves the first waiting batch into flight.
func (d *destination[K, T]) takeLocked() *Batch[K, T] {
	b := d.waiting[0]
	b.sent = time.Now()
	// Each call in flight doubles the wait, so a destination that has stopped responding gets few calls.
	const doublingsMax = 6
	wait := d.patience.Limit(0) << min(d.flow.Calls, doublingsMax)
	if timeout := d.cfg.Timeout; timeout > 0 {
		wait = min(wait, timeout/2)
		d.wakeLocked(b.sent.Add(timeout))
	}
	d.stuckAt = b.sent.Add(wait)
	d.waiting, d.flying = slices.Delete(d.waiting, 0, 1), append(d.flying, b)
	d.flow.Calls++
	d.flow.Window.Sent()
	return b
}

// removeLocked takes a batch out of flight. The caller must end it.
func (d *destination[K, T]) removeLocked(i int) *Batch[K, T] {
	b := d.flying[i]
	d.flying = slices.Delete(d.flying, i, i+1)
	d.flow.Calls--
	d.flow.Requests -= b.requests
	return b
}

func (d *destination[K, T]) finish(b *Batch[K, T], err error) {
	took := time.Since(b.sent)
	d.mu.Lock()
	i := slices.Index(d.flying, b)
	if i < 0 {
		d.mu.Unlock()
		return
	}
	if d.cfg.Returned != nil {
		d.cfg.Returned(&d.flow, &b.Data, took)
	}
	d.removeLocked(i)
	d.mu.Unlock()
	if err == nil {
		d.patience.Observe(took)
	}
	d.end(err, b)
	d.flush()
}

func (d *destination[K, T]) end(err error, batches ...*Batch[K, T]) {
	for _, b := range batches {
		if b.cancel != nil {
			b.cancel()
		}
		b.err = err
		close(b.done)
		if d.cfg.Ended != nil {
			d.cfg.Ended(&b.Data, err)
		}
	}
}

// wakeLocked makes sure that tick runs at the given time or earlier.
func (d *destination[K, T]) wakeLocked(at time.Time) {
	if !d.wakeAt.IsZero() && !at.Before(d.wakeAt) {
		return
	}
	d.wakeAt = at
	if d.timer == nil {
		d.timer = time.AfterFunc(time.Until(at), d.tick)
	} else {
		d.timer.Reset(time.Until(at))
	}
}

// tick ends the batches that have timed out, and sends the next one if the others are stuck.
func (d *destination[K, T]) tick() {
	var late []*Batch[K, T]
	d.mu.Lock()
	d.wakeAt = time.Time{}
	for d.cfg.Timeout > 0 && len(d.flying) > 0 {
		if deadline := d.flying[0].sent.Add(d.cfg.Timeout); time.Now().Before(deadline) {
			d.wakeLocked(deadline)
			break
		}
		late = append(late, d.removeLocked(0))
	}
	d.mu.Unlock()
	d.end(d.cfg.TimeoutErr, late...)
	d.flush()
}

func (d *destination[K, T]) close() {
	d.mu.Lock()
	all := slices.Concat(d.flying, d.waiting)
	d.flying, d.waiting = nil, nil
	d.flow.Window.Stop()
	if d.timer != nil {
		d.timer.Stop()
	}
	d.mu.Unlock()
	d.end(ErrClosed, all...)
}
