package budget

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tasks"
)

// Buffers is the memory for events on their way to watchers: one limit for all of a node's queues, within the class
// Watches. Any queue may use all of it, so a burst stays in memory while there is room. Before it runs out, the queues
// that are furthest behind are evicted, and their watchers read the events from history instead. So memory that a slow
// client holds is available to the others. It is safe for concurrent use.
type Buffers struct {
	broker *Broker
	most   int64
	epoch  time.Time
	used   atomic.Int64
	wake   chan struct{} // capacity 1: Run has work

	mu  sync.Mutex
	all map[*Buffer]struct{}
}

// The marks of Buffers, in eighths of its limit. The part above highMark absorbs what arrives during an eviction.
const (
	// floorMark is available however much other requests hold, because they must not cut off watchers that keep up.
	floorMark = 1
	// lowMark is where evictions stop. Stalled buffers are evicted above it, and any buffer above highMark.
	lowMark  = 5
	highMark = 6
)

const (
	// stalledAfter is how long a buffer may release nothing before it counts as stalled.
	stalledAfter = time.Second
	// drainingIdle is added to each buffer's idle time, so that those which are being drained are ranked by size.
	drainingIdle = 100 * time.Millisecond
)

// BuffersDefault is the limit of Buffers that are given none.
const BuffersDefault = 256 << 20

// NewBuffers returns buffers that hold up to most bytes, or half of the class Watches if that is less. b may be nil.
func NewBuffers(b *Broker, most int64) *Buffers {
	most = cmp.Or(max(most, 0), BuffersDefault)
	return &Buffers{
		broker: b, most: min(most, b.Most(Watches)/2), epoch: time.Now(),
		wake: make(chan struct{}, 1), all: map[*Buffer]struct{}{},
	}
}

// Used returns the bytes of all buffers.
func (p *Buffers) Used() int64 { return p.used.Load() }

// Limit returns how much the buffers may hold now.
func (p *Buffers) Limit() int64 {
	b := p.broker
	if b.Limit() == 0 {
		return p.most
	}
	free := min(b.Most(Watches)-b.used[Watches].granted.Load(), b.share(table[Watches].below)-b.common())
	return min(p.most, max(p.used.Load()+free, p.most/8*floorMark))
}

// Fits reports whether there is room for more bytes, perhaps at the price of an eviction. Callers that ask at the same
// time may exceed the limit by one addition each.
func (p *Buffers) Fits(bytes int64) bool { return bytes <= p.Limit()-p.used.Load() }

// Spare reports whether there is room for more bytes without an eviction.
func (p *Buffers) Spare(bytes int64) bool { return bytes <= p.Limit()/8*highMark-p.used.Load() }

// Count charges bytes that no eviction can release. A negative number releases them.
func (p *Buffers) Count(bytes int64) {
	if bytes == 0 {
		return
	}
	p.broker.Count(Watches, bytes)
	if p.used.Add(bytes); bytes > 0 && !p.Spare(0) {
		p.Check()
	}
}

// Check makes Run look for buffers to evict. Call it about once a second, because no call marks a buffer's stall.
func (p *Buffers) Check() { tasks.Signal(p.wake) }

// Run evicts buffers until ctx is done. Without it, the limit still holds, but memory is never reclaimed.
func (p *Buffers) Run(ctx context.Context) {
	for {
		select {
		case <-p.wake:
			p.reclaim()
			if p.broker.Waiting(Watches) > 0 {
				p.broker.wake() // other classes may have released memory
			}
		case <-ctx.Done():
			return
		}
	}
}

// Excess returns how many bytes an eviction should release.
func (p *Buffers) Excess() int64 {
	goal := p.Limit() / 8 * lowMark
	if p.broker.RequestsWait() {
		goal = min(goal, p.most/8*floorMark)
	}
	return p.used.Load() - goal
}

// RequestsWait reports whether requests of clients are waiting for memory, so that caches should give up theirs.
func (b *Broker) RequestsWait() bool {
	return b.Waiting(Writes)+b.Waiting(Reads)+b.Waiting(Responses)+b.Waiting(Lists)+b.Waiting(Backups) > 0
}

func (p *Buffers) reclaim() {
	if p.Excess() <= 0 {
		return
	}
	full := !p.Spare(0)
	for _, c := range p.candidates() {
		if p.Excess() <= 0 {
			return
		}
		if c.stalled || full && p.used.Load() > p.Limit()/8*lowMark {
			c.buffer.evict()
		}
	}
}

// candidate is a buffer that may be evicted.
type candidate struct {
	buffer  *Buffer
	party   Party
	weight  float64
	stalled bool
}

// candidates returns the buffers that hold bytes, in the order of their eviction. A buffer weighs its size times how long
// it has been idle, plus all lighter buffers of its party. So a party gains nothing by spreading its events over many streams.
func (p *Buffers) candidates() (all []candidate) {
	now := time.Since(p.epoch)
	p.mu.Lock()
	for b := range p.all {
		if bytes := b.bytes.Load(); bytes > 0 {
			idle := max(0, now-time.Duration(b.moved.Load()))
			weight := float64(bytes) * (idle + drainingIdle).Seconds()
			all = append(all, candidate{buffer: b, party: b.party, weight: weight, stalled: idle >= stalledAfter})
		}
	}
	p.mu.Unlock()
	lighter := func(a, b candidate) int { return cmp.Compare(a.weight, b.weight) }
	slices.SortFunc(all, lighter)
	sums := map[Party]float64{}
	for i, c := range all {
		if party := c.party; party != (Party{}) {
			sums[party] += c.weight
			all[i].weight = sums[party]
		}
	}
	slices.SortFunc(all, lighter)
	slices.Reverse(all)
	return all
}

// Buffer is the part of Buffers that one queue holds.
type Buffer struct {
	pool  *Buffers
	party Party // guarded by pool.mu
	evict func()
	bytes atomic.Int64
	moved atomic.Int64 // when it last released bytes or was empty, as a time since the pool's epoch
}

// NewBuffer returns an empty buffer, which the caller must close. With the zero Party, it is ranked alone. evict must
// release all of its bytes before it returns, or enough of them to remove the Excess. It is called by Run, without a lock,
// and perhaps after Close.
func (p *Buffers) NewBuffer(party Party, evict func()) *Buffer {
	b := &Buffer{pool: p, party: party, evict: evict}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.all[b] = struct{}{}
	return b
}

// SetParty changes the party that the buffer is ranked with.
func (b *Buffer) SetParty(party Party) {
	b.pool.mu.Lock()
	defer b.pool.mu.Unlock()
	b.party = party
}

// Count charges bytes to the buffer, even beyond the limit. A negative number releases them.
func (b *Buffer) Count(bytes int64) { b.CountShared(bytes, bytes) }

// CountShared is Count for bytes that other buffers may hold too. cost is the change of the memory in use.
func (b *Buffer) CountShared(bytes, cost int64) {
	if total := b.bytes.Add(bytes); bytes < 0 && total > 0 || bytes > 0 && total == bytes {
		b.moved.Store(int64(time.Since(b.pool.epoch)))
	}
	b.pool.Count(cost)
}

// Close ends the buffer's evictions. Its owner still has to release its bytes.
func (b *Buffer) Close() {
	b.pool.mu.Lock()
	defer b.pool.mu.Unlock()
	delete(b.pool.all, b)
}
