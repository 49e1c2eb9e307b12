// Package budget shares one memory budget among all the requests of a node.
//
// A request reserves memory before it uses it, and releases it once its response has been sent. When memory is short,
// requests first wait and are then rejected, starting with the low-priority classes. A rejected request had no
// effect.
//
// # Invariants
//
//   - The sum of all grants stays within the limit. The exceptions are memory that is only counted (Count, Hold), and
//     new connections, streams and watchers, until the requests admitted before them have ended. Small reads and
//     writes have a reserve, so that these exceptions do not stop them.
//   - Work that other requests depend on never waits here.
//   - Reads on behalf of other nodes (Pieces) have a dedicated share, so two nodes never deadlock on each other's
//     lists. A list is a Range request that returns many keys.
//   - A list reserves all its memory at once, and never waits while holding any. One list at a time may exceed the
//     share of lists if it turns out larger. Any other releases its memory and starts over.
//   - Nothing is rejected while there is memory for it.
//   - When a class is short, the user that has the most of it waits, is rejected or is evicted first.
//
// The package starts no goroutines, and uses only the runtime's clock.
package budget

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// Class says what memory is for.
type Class uint8

// The classes.
const (
	// System is for work that others depend on, such as lease renewals and probes. It is counted, but not limited.
	System Class = iota
	// Writes is for requests that may write, and their responses. Reads is for responses with a few keys.
	Writes
	Reads
	// Watches is for events on their way to clients: in Buffers, or in a Response that is being sent. Without memory,
	// watchers re-read the events from history later, charged to CatchUps.
	Watches
	CatchUps
	// Pieces is for partial results that are read on behalf of other nodes.
	Pieces
	// Lists is for responses with many keys.
	Lists
	// Backups is for snapshots, backups and replica consistency checks.
	Backups
	// Connections, Streams and Watchers are for what clients keep open, and StreamBacklog is for queued requests of
	// streams. They never wait. A burst of other requests cannot take their shares, because clients seldom recover
	// from a rejected stream or watcher.
	Connections
	Streams
	Watchers
	StreamBacklog
	// Responses is for large responses to Reads and Writes that their clients have not read yet. It is a separate
	// class so that clients that do not read leave room for other requests.
	Responses

	classes = iota
)

// class holds the limits of a Class, in sixteenths of the total limit.
type class struct {
	name string
	most int64 // the limit for the sum of the class's grants
	// below is the total usage, excluding Pieces, up to which the class may get more. It is lower for low-priority
	// classes, so that they always leave room for the others. If it is 0, only most applies.
	below int64
	// wait is how long a request waits before it is rejected; 0 means until its context is done.
	wait time.Duration
	// reserved lets the class use its reserve; see Broker.fits.
	reserved bool
}

const whole = 16

// piecesShare is the share of Pieces, which no other class can use.
const piecesShare = 2

// The reserve of a class is 1/reserveDivisor of the limit. It is available until the total exceeds the limit by
// reserveExcess sixteenths, so that unread responses to writes cannot grow without bound.
const (
	reserveDivisor = 32
	reserveExcess  = 2
)

// table has the limits of each class. Reads and lists get only half: they leave several times their size as garbage,
// which the collector needs room for.
var table = [classes]class{
	System:   {name: "system"},
	Writes:   {name: "writes", most: whole, below: whole - piecesShare, wait: time.Second, reserved: true},
	Reads:    {name: "reads", most: 8, below: whole - piecesShare, wait: time.Second, reserved: true},
	Watches:  {name: "watches", most: 8, below: 13},
	CatchUps: {name: "catch-ups", most: 2, below: 13},
	Pieces:   {name: "pieces", most: piecesShare},
	Lists:    {name: "lists", most: 8, below: 12, wait: 5 * time.Second},
	Backups:  {name: "backups", most: 2, below: 11},

	Connections:   {name: "connections", most: 4},
	Streams:       {name: "streams", most: 3},
	Watchers:      {name: "watchers", most: 4},
	StreamBacklog: {name: "stream-backlog", most: 2},

	Responses: {name: "responses", most: 8, below: 13, wait: time.Second},
}

func (c Class) String() string { return table[c].name }

// waitingMax limits the waiting requests of a class. writesWaitingShare limits the bytes of waiting writes, which are
// already in memory, in sixteenths of the limit.
const (
	waitingMax         = 1 << 14
	writesWaitingShare = 1
)

// Broker grants memory from the budget. It is safe for concurrent use. A nil Broker has no limit and counts nothing.
type Broker struct {
	limit int64 // 0: none
	used  [classes]struct {
		granted atomic.Int64
		waiting atomic.Int32
		refused atomic.Int64
		_       [40]byte // each class has a cache line of its own
	}
	waiting atomic.Int32    // waiting requests of all classes but Watches
	ledgers [classes]ledger // locked before mu

	shortages shortages

	mu struct {
		sync.Mutex
		lines [classes]line
		above int64          // bytes of the one grant of class Lists that may exceed the class's share
		held  map[Flow]int64 // bytes held by lists, which change only under this mutex

		sending sending
	}
}

// New returns a broker with a budget of limit bytes; 0 means no limit.
func New(limit int64) *Broker {
	b := &Broker{limit: max(limit, 0)}
	b.mu.held = map[Flow]int64{}
	b.mu.sending.senders = map[Party]*sender{}
	for c := range b.ledgers {
		b.ledgers[c].accounts = map[Party]*account{}
	}
	return b
}

// Limit returns the budget in bytes, or 0 if there is no limit.
func (b *Broker) Limit() int64 {
	if b == nil {
		return 0
	}
	return b.limit
}

// Most returns the most that a class can hold. A request for more may never be granted.
func (b *Broker) Most(c Class) int64 {
	switch {
	case b.Limit() == 0:
		return math.MaxInt64
	case c == Lists:
		return b.share(table[c].below) // what the one oversized list may hold
	case c == System:
		return b.limit
	}
	return b.share(cmp.Or(min(table[c].most, table[c].below), table[c].most))
}

func (b *Broker) share(sixteenths int64) int64 { return b.limit / whole * sixteenths }

// Grant is a memory reservation. The zero Grant holds nothing. It is not safe for concurrent use.
type Grant struct {
	broker *Broker
	class  Class
	bytes  int64
	flow   Flow
	above  bool // this is the one grant of class Lists that may exceed the class's share
}

// RefusedError means that the broker rejected a request. The request may be retried later, unless Large is set: then
// it needs more than its class can ever hold.
type RefusedError struct {
	Class                 Class
	Bytes, Granted, Limit int64 // Granted is the total of all classes at the time
	Large                 bool
	Waited                time.Duration
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("%s: failed to reserve %d bytes after %v: %d of %d bytes are in use", e.Class, e.Bytes,
		e.Waited.Round(time.Millisecond), e.Granted, e.Limit)
}

// Take reserves bytes for a request, and waits if memory is short. It returns a *RefusedError or the context's error.
func (b *Broker) Take(ctx context.Context, c Class, f Flow, bytes int64) (Grant, error) {
	if g, ok := b.TakeNow(c, bytes); ok {
		return g, nil
	}
	w := &waiter{grant: Grant{broker: b, class: c, flow: f}, bytes: bytes, done: make(chan struct{})}
	if err := b.wait(ctx, w); err != nil {
		return Grant{}, err
	}
	return w.grant, nil
}

// TakeNow reserves bytes if that is possible without waiting. It always fails for Lists, which must queue.
func (b *Broker) TakeNow(c Class, bytes int64) (Grant, bool) {
	if b == nil {
		return Grant{}, true
	}
	ok := c != Lists && b.used[c].waiting.Load() == 0 && b.take(c, bytes)
	if !ok {
		return Grant{}, false
	}
	return Grant{broker: b, class: c, bytes: bytes}, true
}

// TakeOrRefuse reserves bytes for something that cannot wait. Its error is a *RefusedError.
func (b *Broker) TakeOrRefuse(c Class, bytes int64) (Grant, error) {
	if !b.Try(c, bytes) {
		return Grant{}, b.refuse(&waiter{grant: Grant{class: c}, bytes: bytes, since: time.Now()})
	}
	return Grant{broker: b, class: c, bytes: bytes}, nil
}

// More extends a grant without waiting. If it returns false for a list, the list must release its grant, and may then
// request the full size.
func (g *Grant) More(bytes int64) bool {
	if g.broker == nil || g.grow(bytes) {
		return true
	}
	g.broker.noteUnmet(g.class, bytes)
	return false
}

func (g *Grant) grow(bytes int64) bool {
	b := g.broker
	if g.class != Lists {
		ok := b.Try(g.class, bytes)
		if ok {
			g.bytes += bytes
		}
		return ok
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.takeListLocked(g, bytes)
}

// Refuse records that a request fails because More has, and returns its *RefusedError.
func (g *Grant) Refuse(bytes int64) error {
	return g.broker.refuse(&waiter{grant: *g, bytes: bytes, since: time.Now()})
}

// Try reserves bytes without waiting, ahead of any waiting requests. The caller releases them with Count.
func (b *Broker) Try(c Class, bytes int64) bool {
	if b == nil || b.take(c, bytes) {
		return true
	}
	if b.waiting.Load() > 0 {
		b.wake() // the failed attempt counted its bytes briefly, which may have made a request wait
	}
	return false
}

// Has reports whether a class could reserve that many more bytes now.
func (b *Broker) Has(c Class, bytes int64) bool {
	return b == nil || b.fits(c, b.used[c].granted.Load()+bytes, bytes)
}

// FreeForWrites returns how much more writes could reserve now. They have no share of their own, so all classes count.
func (b *Broker) FreeForWrites() int64 {
	if b.Limit() == 0 {
		return math.MaxInt64
	}
	return b.Most(Writes) - b.common()
}

// Count charges bytes that are already in use, even beyond the limit. A negative number releases them.
func (b *Broker) Count(c Class, bytes int64) {
	if b == nil {
		return
	}
	b.used[c].granted.Add(bytes)
	if bytes < 0 && b.waiting.Load() > 0 {
		b.wake()
	}
}

// Hold returns a grant for bytes that are already in use, even beyond the limit.
func (b *Broker) Hold(c Class, f Flow, bytes int64) Grant {
	g := Grant{broker: b, class: c, flow: f}
	g.Hold(bytes)
	return g
}

// Waiting returns how many requests of a class wait.
func (b *Broker) Waiting(c Class) int {
	if b == nil {
		return 0
	}
	return int(b.used[c].waiting.Load())
}

// take counts bytes if the class may have them now.
func (b *Broker) take(c Class, bytes int64) bool {
	granted := b.used[c].granted.Add(bytes)
	if b.fits(c, granted, bytes) {
		return true
	}
	b.used[c].granted.Add(-bytes)
	return false
}

// fits reports whether a class may hold granted bytes, which include the new bytes. A class's only request may exceed
// its share, so that a small limit cannot block it forever.
func (b *Broker) fits(c Class, granted, bytes int64) bool {
	t := &table[c]
	if b.limit == 0 || c == System {
		return true
	}
	if granted > b.share(t.most) && granted > bytes {
		return false
	}
	if t.below == 0 {
		return true
	}
	common := b.common()
	if common <= b.share(t.below) {
		return true
	}
	// Stalled clients can take the total that high, because their connections and streams do not wait for memory.
	withinReserve := t.reserved && granted <= b.limit/reserveDivisor
	return withinReserve && common <= b.share(whole+reserveExcess)
}

// common returns what all classes but Pieces hold.
func (b *Broker) common() (bytes int64) {
	for c := range b.used {
		if Class(c) != Pieces {
			bytes += b.used[c].granted.Load()
		}
	}
	return bytes
}

// Hold adds bytes that are already in use to a grant, even beyond the limit.
func (g *Grant) Hold(bytes int64) {
	b := g.broker
	if b == nil {
		return
	}
	g.bytes += bytes
	if g.class != Lists {
		b.used[g.class].granted.Add(bytes)
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used[Lists].granted.Add(bytes)
	b.mu.held[g.flow] += bytes
	if g.above {
		b.mu.above = g.bytes
	}
}

// Bytes returns what a grant holds.
func (g *Grant) Bytes() int64 { return g.bytes }

// Done releases the whole grant.
func (g *Grant) Done() { g.Return(g.bytes) }

// Return releases part of a grant.
func (g *Grant) Return(bytes int64) {
	if g.broker == nil || bytes == 0 {
		return
	}
	g.bytes -= bytes
	if g.class == Lists {
		g.broker.returned(g, bytes)
	}
	g.broker.Count(g.class, -bytes)
}
