// Package batching combines the requests for a destination, such as a node or a range, into shared calls.
//
// A request for an idle destination is sent at once. Those that arrive meanwhile join the next batch, so batches grow
// with the load. That batch is sent when no call is in flight, when it overflows, when the calls in flight take much
// longer than usual, or when Config.Overlap allows it.
//
// # Invariants
//
//   - A request never joins a batch that has been sent, so its call starts after it. Linearizable reads rely on that.
//   - Each batch ends exactly once.
//   - Limits and latency estimates are per destination, so a stuck one delays no other.
package batching

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The reasons for rejecting a request.
var (
	ErrFull   error = &ids.UnavailableError{Reason: "too many requests are waiting for the same range or node"}
	ErrClosed error = &ids.UnavailableError{Reason: "shutting down"}
)

// Config configures a Queue. Only Send is required, and a limit of 0 means none. No function may block.
type Config[K comparable, T any] struct {
	// Send starts a batch's call, which must end in Batch.Finish.
	Send func(*Batch[K, T])
	// Ended is called once for each batch. After a timeout or Close, its call may still be writing its results.
	Ended func(data *T, err error)

	BatchRequests, BatchBytes int // the limits of a batch, which only a single Add can exceed
	Capacity                  int // limits the requests that are queued or in flight for one destination

	// A batch that has been in flight for Timeout ends with TimeoutErr.
	Timeout    time.Duration
	TimeoutErr error

	// Overlap reports whether a batch may be sent while others are in flight. Returned observes a call that is about
	// to leave the Flow. Both run under the destination's lock.
	Overlap  func(*Flow) bool
	Returned func(f *Flow, data *T, took time.Duration)

	Meter     *pace.Meter // for Flow.Window and Flow.Crowd
	CrowdSize int
}

// Flow is the traffic to one destination.
type Flow struct {
	Calls    int // in flight
	Requests int // queued or in flight
	Window   pace.Window
	Crowd    pace.Crowd
}

// Paced returns a Config.Overlap that allows some calls in flight, and more on a slow network.
func Paced(calls int) func(*Flow) bool {
	return func(f *Flow) bool { return f.Calls < calls || f.Window.Open(f.Calls) }
}

// Blocking returns a Config.Send that makes each call on a goroutine of a group. Closing the group drains the queue.
func Blocking[K comparable, T any](g *tasks.Group, call func(ctx context.Context, to K, data *T) error) func(*Batch[K, T]) {
	return func(b *Batch[K, T]) {
		if !g.Run(func(ctx context.Context) { b.Finish(call(ctx, b.To, &b.Data)) }) {
			b.Finish(ErrClosed)
		}
	}
}

// idleKept is about how many idle destinations keep their latency estimates.
const idleKept = 1024

// Queue batches requests for destinations of type K. T holds the requests and results of one batch. It is safe for
// concurrent use.
type Queue[K comparable, T any] struct {
	cfg Config[K, T]

	mu           sync.RWMutex // guards the rest; locked before a destination
	destinations map[K]*destination[K, T]
	busy         int // destinations that the last sweep has kept
	closed       bool
}

// New returns an empty queue.
func New[K comparable, T any](cfg Config[K, T]) *Queue[K, T] {
	return &Queue[K, T]{cfg: cfg, destinations: map[K]*destination[K, T]{}}
}

// Add calls add, under a lock, to put one or more requests into a destination's next batch. The caller must then call
// Flush. If the requests are rejected, Add returns a batch that has already ended with the same error.
func (q *Queue[K, T]) Add(to K, requests, bytes int, add func(*T)) (*Batch[K, T], error) {
	d := q.lock(to)
	if d == nil {
		return rejected[K, T](ErrClosed)
	}
	defer d.mu.Unlock()
	if exceeds(d.flow.Requests+requests, q.cfg.Capacity) {
		return rejected[K, T](ErrFull)
	}
	var b *Batch[K, T]
	if n := len(d.waiting); n > 0 {
		b = d.waiting[n-1]
	}
	if b == nil || exceeds(b.requests+requests, q.cfg.BatchRequests) || exceeds(b.bytes+bytes, q.cfg.BatchBytes) {
		b = &Batch[K, T]{To: to, dest: d, done: make(chan struct{})}
		d.waiting = append(d.waiting, b)
	}
	b.requests += requests
	b.bytes += bytes
	d.flow.Requests += requests
	add(&b.Data)
	return b, nil
}

// Submit is Add and Flush for one request.
func (q *Queue[K, T]) Submit(to K, bytes int, add func(*T)) (*Batch[K, T], error) {
	b, err := q.Add(to, 1, bytes, add)
	b.Flush()
	return b, err
}

func exceeds(n, limit int) bool { return limit > 0 && n > limit }

func rejected[K comparable, T any](err error) (*Batch[K, T], error) {
	b := &Batch[K, T]{err: err, done: make(chan struct{})}
	close(b.done)
	return b, err
}

// lock returns a locked destination, or nil if the queue is closed.
func (q *Queue[K, T]) lock(to K) *destination[K, T] {
	q.mu.RLock()
	if d := q.destinations[to]; d != nil {
		d.mu.Lock()
		q.mu.RUnlock()
		return d
	}
	q.mu.RUnlock()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return nil
	}
	if len(q.destinations) >= idleKept+2*q.busy {
		maps.DeleteFunc(q.destinations, func(_ K, d *destination[K, T]) bool { return d.idle() })
		q.busy = len(q.destinations)
	}
	d := q.destinations[to]
	if d == nil {
		d = &destination[K, T]{cfg: &q.cfg}
		d.flow.Window = pace.Window{Meter: q.cfg.Meter, Wake: d.flush}
		d.flow.Crowd = pace.Crowd{Meter: q.cfg.Meter, Size: q.cfg.CrowdSize}
		q.destinations[to] = d
	}
	d.mu.Lock()
	return d
}

// Close ends all batches with ErrClosed, and rejects later requests.
func (q *Queue[K, T]) Close() {
	q.mu.Lock()
	all := q.destinations
	q.destinations, q.closed = nil, true
	q.mu.Unlock()
	for _, d := range all {
		d.close()
	}
}

// Batch is the content of one call.
type Batch[K comparable, T any] struct {
	To   K
	Data T

	dest            *destination[K, T] // nil if it was rejected
	requests, bytes int
	sent            time.Time
	cancel          context.CancelFunc // set only while it is in flight
	err             error              // set before done is closed
	done            chan struct{}
}

// Flush sends the batch as soon as its destination allows.
func (b *Batch[K, T]) Flush() {
	if b.dest != nil {
		b.dest.flush()
	}
}

// Context returns a context that is canceled when the batch ends. Config.Send may call it once.
func (b *Batch[K, T]) Context(parent context.Context) context.Context {
	ctx, cancel := context.WithCancel(parent)
	b.dest.mu.Lock()
	defer b.dest.mu.Unlock()
	if slices.Contains(b.dest.flying, b) {
		b.cancel = cancel
	} else {
		cancel()
	}
	return ctx
}

// Finish ends the batch with the result of its call, unless it has already ended.
func (b *Batch[K, T]) Finish(err error) { b.dest.finish(b, err) }

// Done is closed when the batch has ended.
func (b *Batch[K, T]) Done() <-chan struct{} { return b.done }

// Wait returns the error of the batch, or that of ctx if it ends first. Data may be read only if there is none.
func (b *Batch[K, T]) Wait(ctx context.Context) error {
	select {
	case <-b.done: // ctx.Done may allocate
		return b.err
	default:
	}
	select {
	case <-b.done:
		return b.err
	case <-ctx.Done():
		return ctx.Err()
	}
}
