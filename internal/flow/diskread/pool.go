// Package diskread keeps reads that wait for the disk off goroutines that others depend on, such as Raft workers.
// While an engine's reads are cold, its Pool runs them concurrently.
package diskread

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// The number of concurrent reads adapts so that a read takes about latencyTarget. A deeper queue in the disk adds
	// no throughput, and log syncs would wait in it.
	depthMin, depthMax = 16, 256
	latencyTarget      = 5 * time.Millisecond
	// Reads faster than cachedMax say nothing about the disk's queue. Up to cachedRun of them count as one turn, so
	// that a cached range is not slowed to the pace of a cold one.
	cachedMax = 200 * time.Microsecond
	cachedRun = 64

	// backlogRounds times the depth is the backlog of an overloaded pool: about a second of work.
	backlogRounds = 256
	// burstMax is how long a larger backlog is tolerated, because its reads may turn out to be cached.
	burstMax = 100 * time.Millisecond
	// A flow whose reads wait for longer than waitMax is overloaded with any backlog.
	waitMax = 2 * time.Second
)

// ErrClosed is returned by Each after Close.
var ErrClosed = errors.New("failed to read: the node is shutting down")

// Class is the purpose of a read.
type Class uint8

// The classes of reads.
const (
	Writes      Class = iota // evaluation of requests by a leader
	Scans                    // the same, if they read spans; these can take long, so they get only half of the depth
	Gets                     // clients' reads
	Events                   // previous values for watchers
	Replays                  // the same, for watchers that are behind
	Replication              // log entries, and the keys that they delete
)

// Flow is the unit of fairness. Flows take turns, and the reads of one flow start in order.
type Flow struct {
	Range ids.RangeID
	Class Class
}

// Pool limits the concurrent foreground reads of a node. The zero value is ready for use, and an idle pool has no
// goroutines.
type Pool struct {
	readers sync.WaitGroup
	mu      struct {
		sync.Mutex
		jobs    fairqueue.Queue[Flow, *job] // those with reads that have not started
		backlog int                         // reads that have not started
		readers int
		scans   int // readers whose turn is of the class Scans
		extra   int // the depth above depthMin
		closed  bool

		cold map[ids.RangeID]int64 // see TakeCold
	}
}

// queue has the jobs of a flow. Its Cost is its part of the backlog.
type queue = fairqueue.Flow[Flow, *job]

type job struct {
	entry                fairqueue.Entry[Flow, *job]
	read                 func(i int)
	done                 func()
	since                time.Time
	n, started, finished int
}

// Overloaded reports whether a flow has more than its share of a backlog that the disk cannot clear soon. Callers bound
// the backlog by rejecting new requests meanwhile.
func (p *Pool) Overloaded(f Flow) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	q, limit := p.mu.jobs.Flow(f), backlogRounds*(depthMin+p.mu.extra)
	if q == nil {
		return false
	}
	waited := time.Since(q.Front().since)
	return waited > waitMax || p.mu.backlog >= limit && int(q.Cost) >= limit/p.mu.jobs.NumFlows() && waited > burstMax
}

// Go calls read for 0 … n-1 concurrently, and then done, unless that is nil. It does not block. Neither function may
// wait for anything but the disk. If the pool is closed, Go returns false and calls nothing.
func (p *Pool) Go(f Flow, n int, read func(i int), done func()) bool {
	if n == 0 {
		n, read = 1, func(int) {}
	}
	j := &job{read: read, done: done, since: time.Now(), n: n}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed {
		return false
	}
	p.mu.jobs.Push(f, &j.entry, j).Cost += int64(n)
	p.mu.backlog += n
	p.addReadersLocked(n)
	return true
}

// Each is like Go, but waits for the reads. Once ctx ends, it skips those that have not started. A read must not call
// it.
func (p *Pool) Each(ctx context.Context, f Flow, n int, read func(i int)) error {
	done := make(chan struct{})
	unlessCanceled := func(i int) {
		if ctx.Err() == nil {
			read(i)
		}
	}
	if !p.Go(f, n, unlessCanceled, func() { close(done) }) {
		return ErrClosed
	}
	<-done
	return ctx.Err()
}

// Close rejects further reads, and waits for those that were accepted.
func (p *Pool) Close() {
	p.mu.Lock()
	p.mu.closed = true
	p.mu.Unlock()
	p.readers.Wait()
}

func (p *Pool) addReadersLocked(n int) {
	for range min(n, depthMin+p.mu.extra-p.mu.readers) {
		p.mu.readers++
		p.readers.Go(p.run)
	}
}

func (p *Pool) run() {
	for q := p.turn(nil); q != nil; q = p.turn(q) {
		for range cachedRun {
			j, i := p.take(q)
			if j == nil {
				break
			}
			began := time.Now()
			j.read(i)
			took := time.Since(began)
			if p.finish(q.Key, j, took) && j.done != nil {
				j.done()
			}
			if took > cachedMax {
				break
			}
		}
	}
}

// turn ends a reader's last turn, if any. It returns the next flow, or nil if the reader has to exit.
func (p *Pool) turn(last *queue) *queue {
	p.mu.Lock()
	defer p.mu.Unlock()
	if last != nil && last.Key.Class == Scans {
		p.mu.scans--
	}
	if depth := depthMin + p.mu.extra; p.mu.readers <= depth {
		for q := range p.mu.jobs.Flows() {
			if q.Key.Class == Scans {
				if p.mu.scans >= depth/2 {
					continue
				}
				p.mu.scans++
			}
			p.mu.jobs.EndTurn(q)
			return q
		}
	}
	p.mu.readers--
	return nil
}

// take returns the next read of a flow, or nil.
func (p *Pool) take(q *queue) (_ *job, i int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if q.Len() == 0 {
		return nil, 0
	}
	j := q.Front()
	if j.started++; j.started == j.n {
		p.mu.jobs.Remove(&j.entry)
	}
	p.mu.backlog--
	q.Cost--
	return j, j.started - 1
}

// finish adapts the depth to the duration of a read, and reports whether it was the last of its job.
func (p *Pool) finish(f Flow, j *job, took time.Duration) (last bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case took > latencyTarget:
		p.mu.extra = max(p.mu.extra-1, 0)
	case took > cachedMax && p.mu.backlog > 0 && p.mu.readers == depthMin+p.mu.extra:
		p.mu.extra = min(p.mu.extra+1, depthMax-depthMin)
		p.addReadersLocked(1)
	}
	if took > cachedMax && p.mu.cold != nil {
		p.mu.cold[f.Range]++
	}
	j.finished++
	return j.finished == j.n
}
