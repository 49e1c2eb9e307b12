// Package budget shares one amount of memory among all requests of a node.
//
// A request takes what it will hold before it holds it, and gives it back when its answer has left the node.
// If memory is short, requests wait first and are refused later, those of the lower classes first. A refused
// request had no effect.
//
// # Rules
//
//   - The sum of all grants stays within the limit. What is only counted, and never asked for, is the
//     exception. So are new connections, streams and watchers, until the requests that were admitted before them end.
//   - Steps that others wait for never wait here.
//   - Pieces that are read for other nodes have a share that nothing else uses. So two nodes never wait for
//     each other's lists.
//   - A list asks once, for all of it, and never waits while it holds memory. A list that turns out larger
//     may exceed the share of lists, one at a time. The others give back what they hold, and begin again.
//   - Nothing is refused while there is memory for it.
//
// The package has no goroutine, and no other clock than the runtime's.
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
	// System is for steps that others wait for, such as lease renewals and probes. It is only counted.
	System Class = iota
	// Writes is for requests that may write, with their answers. Reads is for answers of a few keys.
	Writes
	Reads
	// Watches is for events that wait for their clients. It never waits: its watchers then read them again
	// later, with memory of CatchUps.
	Watches
	CatchUps
	// Pieces is for parts of answers that are read for other nodes.
	Pieces
	// Lists is for answers with many keys.
	Lists
	// Backups is for snapshots, backups, and the comparison of replicas.
	Backups
	// Connections, Streams and Watchers are for what clients keep open, and StreamBacklog is for the requests of
	// streams that are not answered yet. They never wait. A burst of other requests does not keep them from their
	// shares, because clients seldom recover from a rejected stream or watcher.
	Connections
	Streams
	Watchers
	StreamBacklog

	classes = iota
)

// class has the bounds of a class. They are shares of the limit, in sixteenths.
type class struct {
	name string
	most int64 // of all grants of the class
	// below is how much all classes but Pieces may hold for the class to get more. It differs, so that lower
	// classes always leave something for those above them. 0: only its own share limits the class.
	below int64
	// wait is how long a request waits before it is refused. 0: until its context ends.
	wait time.Duration
}

const whole = 16

// piecesShare is the share of Pieces, which no other class can use.
const piecesShare = 2

// Reads and lists get only half: they leave several times their size as garbage, which the collector needs room for.
var table = [classes]class{
	System:   {name: "system"},
	Writes:   {name: "writes", most: whole, below: whole - piecesShare, wait: time.Second},
	Reads:    {name: "reads", most: 8, below: whole - piecesShare, wait: time.Second},
	Watches:  {name: "watches", most: 4, below: 13},
	CatchUps: {name: "catch-ups", most: 2, below: 13},
	Pieces:   {name: "pieces", most: piecesShare},
	Lists:    {name: "lists", most: 8, below: 12, wait: 5 * time.Second},
	Backups:  {name: "backups", most: 2, below: 11},

	Connections:   {name: "connections", most: 4},
	Streams:       {name: "streams", most: 3},
	Watchers:      {name: "watchers", most: 4},
	StreamBacklog: {name: "stream-backlog", most: 2},
}

func (c Class) String() string { return table[c].name }

// waitingMax bounds the requests of a class that wait. writesWaitingShare bounds the bytes of writes that
// wait, in sixteenths of the limit: they are in memory already.
const (
	waitingMax         = 1 << 14
	writesWaitingShare = 1
)

// Broker gives out the memory. A nil Broker has no limit and counts nothing. Its methods may be called
// concurrently.
type Broker struct {
	limit int64 // 0: none
	used  [classes]struct {
		granted atomic.Int64
		waiting atomic.Int32
		refused atomic.Int64
		_       [40]byte // each class has a cache line of its own
	}
	waiting atomic.Int32 // all classes together

	mu struct {
		sync.Mutex
		queues [classes][]*waiter // those of Lists are in lists
		lists  fairQueue
		above  int64          // what the one list holds that may exceed the share of lists
		held   map[Flow]int64 // by lists; all that they hold changes under this mutex
	}
}

// New makes a broker of some bytes. 0: no limit.
func New(limit int64) *Broker {
	b := &Broker{limit: max(limit, 0)}
	b.mu.held = map[Flow]int64{}
	return b
}

// Limit returns the bytes that a broker gives out, or 0 if it has no limit.
func (b *Broker) Limit() int64 {
	if b == nil {
		return 0
	}
	return b.limit
}

// Most returns how much a class may have. Requests for more than that may never be served.
func (b *Broker) Most(c Class) int64 {
	switch {
	case b.Limit() == 0:
		return math.MaxInt64
	case c == Lists:
		return b.share(table[c].below) // by the one list that may exceed the share
	case c == System:
		return b.limit
	}
	return b.share(cmp.Or(min(table[c].most, table[c].below), table[c].most))
}

func (b *Broker) share(sixteenths int64) int64 { return b.limit / whole * sixteenths }

// Grant is memory that was taken. The zero Grant holds nothing. One goroutine at a time may use it.
type Grant struct {
	broker *Broker
	class  Class
	bytes  int64
	flow   Flow
	above  bool // it is the one list that may exceed the share of lists
}

// RefusedError is the error for a request that the broker has refused. The request may be sent again later,
// unless it is Large: then it needs more than its class can ever have.
type RefusedError struct {
	Class                 Class
	Bytes, Granted, Limit int64 // Granted: to all classes, when it was refused
	Large                 bool
	Waited                time.Duration
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("%s: failed to reserve %d bytes after %v: %d of %d bytes are in use", e.Class, e.Bytes,
		e.Waited.Round(time.Millisecond), e.Granted, e.Limit)
}

// Take takes bytes for a request. If memory is short, it waits. Its error is a *RefusedError or that of the
// context. The flow matters for Lists only.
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

// TakeNow takes bytes for a request if that is possible without waiting. Lists always have to wait.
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

// TakeOrRefuse takes bytes for something that cannot wait. Its error is a *RefusedError.
func (b *Broker) TakeOrRefuse(c Class, bytes int64) (Grant, error) {
	if !b.Try(c, bytes) {
		return Grant{}, b.refuse(&waiter{grant: Grant{class: c}, bytes: bytes, since: time.Now()})
	}
	return Grant{broker: b, class: c, bytes: bytes}, nil
}

// More takes more bytes for a list that turns out larger. It does not wait: if it returns false, the list has
// to give back what it holds, and may ask for all of it again.
func (g *Grant) More(bytes int64) bool {
	b := g.broker
	if b == nil {
		return true
	}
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

// Try takes bytes if that is possible at once.
func (b *Broker) Try(c Class, bytes int64) bool {
	if b == nil || b.take(c, bytes) {
		return true
	}
	if b.waiting.Load() > 0 {
		b.wake() // a request may wait because these bytes were counted for a moment
	}
	return false
}

// Has reports whether a class may have more bytes now.
func (b *Broker) Has(c Class, bytes int64) bool {
	return b == nil || b.fits(c, b.used[c].granted.Load()+bytes, bytes)
}

// Count counts bytes that are in use, whether there is memory for them or not. Negative bytes are given back.
func (b *Broker) Count(c Class, bytes int64) {
	if b == nil {
		return
	}
	b.used[c].granted.Add(bytes)
	if bytes < 0 && b.waiting.Load() > 0 {
		b.wake()
	}
}

// Hold counts bytes that are in use already, whether there is memory for them or not.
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

// fits reports whether a class may have what it was just granted. A class that has nothing else always gets
// its share, so that a small limit stops nothing for ever.
func (b *Broker) fits(c Class, granted, bytes int64) bool {
	t := &table[c]
	if b.limit == 0 || c == System {
		return true
	}
	if granted > b.share(t.most) && granted > bytes {
		return false
	}
	return t.below == 0 || b.common() <= b.share(t.below)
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

// Hold adds bytes that are in use already, whether there is memory for them or not.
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

// Done gives back all that a grant holds.
func (g *Grant) Done() { g.Return(g.bytes) }

// Return gives back a part of a grant.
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
