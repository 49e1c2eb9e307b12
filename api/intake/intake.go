// Package intake limits the memory of request bodies, from their first byte until they have been served.
//
// A transport announces the length of a body, and lets the client send the rest once the body is admitted.
//
// # Invariants
//
//   - A body is admitted as a whole, and admission waits only for other bodies. So every admitted body can
//     finish, and there is no deadlock.
//   - Connections are served round-robin, and one connection's bodies in transit get at most half of the memory.
//   - Bytes that a client sends before admission form the backlog. If it is full, bodies are rejected, starting with
//     the connections that hold most of it.
//   - A body that stalls is evicted only if others need its memory.
//
// A complete body then needs memory for its decoded form: see Decoded.
//
// All bytes are counted as budget.Writes, so that lists and backups leave room for them.
package intake

import (
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
)

// Free is the size up to which a body needs no admission here: that of package api comes soon enough.
const Free = 16 << 10

// JSONCopies is how many copies of a JSON body exist while it passes through the gateway.
const JSONCopies = 3

const (
	// A body stalls if nothing of it arrives for stallAfter, or if its connection delivers less than
	// progressBytes in that time.
	stallAfter    = 3 * time.Second
	progressBytes = 64 << 10
	// patience is the longer timeout that replaces stallAfter if only bodies of the same connection are waiting. It
	// also limits how long a complete body may block others: a call such as Lock may take hours.
	patience   = 10 * time.Second
	sweepEvery = time.Second / 2
	// bodyOverhead is what a body in the backlog costs besides its data.
	bodyOverhead = 1 << 10

	windowMin, windowMax = 32 << 10, 1 << 20
)

// Gate admits the request bodies of a node. A nil Gate has no limit, and returns nil senders.
type Gate struct {
	memory *budget.Broker
	share  int64 // the limit for admitted bodies
	// Above backlogSoft, only connections below their fair share may add to the backlog. Above backlogHard, none may.
	backlogSoft, backlogHard int64

	mu       sync.Mutex
	reserved int64                           // guarded by mu
	backlog  int64                           // guarded by mu
	admitted map[*Body]struct{}              // guarded by mu
	waiting  fairqueue.Queue[*Sender, *Body] // guarded by mu
	sweeping bool                            // guarded by mu: a timer will call sweep
}

// New returns the gate for a node's memory, or nil if that has no limit.
func New(memory *budget.Broker) *Gate {
	limit := memory.Limit()
	if limit == 0 {
		return nil
	}
	return &Gate{
		memory: memory, share: limit / 8, backlogSoft: limit / 16 * 3, backlogHard: limit / 4,
		admitted: map[*Body]struct{}{},
	}
}

// Memory returns the node's memory, or nil if that has no limit.
func (g *Gate) Memory() *budget.Broker {
	if g == nil {
		return nil
	}
	return g.memory
}

// Window returns how much of a body a client should be allowed to send before admission. It leaves room for
// about 750 waiting bodies. A larger body costs one more round trip.
func (g *Gate) Window() uint32 {
	if g == nil {
		return windowMax
	}
	return uint32(min(max(g.backlogHard/1024, windowMin), windowMax))
}

// Sender is a client connection. It needs no cleanup.
type Sender struct {
	gate *Gate
	// These are guarded by gate.mu.
	inTransit int64 // reserved for incomplete bodies
	backlog   int64
	progress  int64     // bytes received since the time in moved
	moved     time.Time // when it last delivered progressBytes
}

// NewSender returns the state for a new connection.
func (g *Gate) NewSender() *Sender {
	if g == nil {
		return nil
	}
	return &Sender{gate: g}
}

type state uint8

const (
	waiting state = iota
	inTransit
	complete
	detached // complete; still charged to the budget, but no longer to Gate.share
	ended
)

// Body is a request body. A nil Body is always admitted.
type Body struct {
	sender *Sender
	bytes  int64
	notify func(admitted bool)
	// These are guarded by gate.mu.
	entry    fairqueue.Entry[*Sender, *Body]
	state    state
	received int64
	backlog  int64
	moved    time.Time
}

// Announce asks for the memory of a body. If admitted is false, notify(true) is called on admission.
// notify(false) is called on eviction: the request must then be rejected. Each call has its own goroutine.
// The caller must call Done.
func (s *Sender) Announce(bytes int64, notify func(admitted bool)) (b *Body, admitted bool) {
	if s == nil {
		return nil, true
	}
	g := s.gate
	b = &Body{sender: s, bytes: bytes, notify: notify}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting.Push(s, &b.entry, b)
	g.admit(b)
	if b.state == waiting && !g.sweeping {
		g.sweeping = true
		time.AfterFunc(sweepEvery, g.sweep)
	}
	return b, b.state == inTransit
}

// Receive counts bytes that have arrived. If it returns false, the request must be rejected.
func (b *Body) Receive(bytes int64) bool {
	if b == nil {
		return true
	}
	s, g := b.sender, b.sender.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if b.state > inTransit {
		return b.state != ended
	}
	b.received, b.moved = b.received+bytes, time.Now()
	if s.progress += bytes; s.progress >= progressBytes {
		s.progress, s.moved = 0, b.moved
	}
	b.countBacklog()
	fair := g.backlogSoft / int64(g.waiting.NumFlows()+1)
	if b.backlog > 0 && (g.backlog > g.backlogHard || g.backlog > g.backlogSoft && s.backlog > fair) {
		b.end()
		g.admit(nil)
		return false
	}
	return true
}

// Complete notes that the whole body has arrived. It returns false if the body was evicted or rejected.
// An admitted body keeps its memory until Done, which paces a burst of large writes.
func (b *Body) Complete() bool {
	if b == nil {
		return true
	}
	g := b.sender.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	switch b.state {
	case ended:
		return false
	case waiting: // it fit into the flow control window
		b.end()
		b.state, b.bytes = detached, 0
	case inTransit:
		b.sender.inTransit -= b.bytes
		b.state, b.moved = complete, time.Now()
	}
	g.admit(nil)
	return true
}

// Done releases the memory of a body. It may be called more than once.
func (b *Body) Done() {
	if b == nil {
		return
	}
	g := b.sender.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	b.end()
	g.admit(nil)
}

// countBacklog counts what has arrived without a reservation.
func (b *Body) countBacklog() {
	var bytes int64
	switch b.state {
	case waiting:
		bytes = b.received + bodyOverhead
	case inTransit:
		bytes = max(0, b.received-b.bytes)
	}
	if change := bytes - b.backlog; change != 0 {
		g := b.sender.gate
		b.backlog, b.sender.backlog, g.backlog = bytes, b.sender.backlog+change, g.backlog+change
		g.memory.Count(budget.Writes, change)
	}
}

func (b *Body) end() {
	s, g := b.sender, b.sender.gate
	switch b.state {
	case waiting:
		g.waiting.Remove(&b.entry)
	case inTransit:
		s.inTransit -= b.bytes
		fallthrough
	case complete:
		g.reserved -= b.bytes
		delete(g.admitted, b)
		fallthrough
	case detached:
		g.memory.Count(budget.Writes, -b.bytes)
	}
	b.state = ended
	b.countBacklog()
}

// next returns the next body to admit, or nil if each sender is blocked by its own bodies in transit.
func (g *Gate) next() *Body {
	for f := range g.waiting.Flows() {
		if s, b := f.Key, f.Front(); s.inTransit == 0 || s.inTransit+b.bytes <= g.share/2 {
			return b
		}
	}
	return nil
}

// admit admits bodies while there is memory. The caller of Announce is not notified of its own body.
func (g *Gate) admit(announced *Body) {
	for b := g.next(); b != nil; b = g.next() {
		s := b.sender
		if g.reserved > 0 && g.reserved+b.bytes > g.share {
			return
		}
		g.waiting.EndTurn(b.entry.Flow())
		g.waiting.Remove(&b.entry)
		b.state, b.moved = inTransit, time.Now()
		if s.inTransit == 0 {
			s.progress, s.moved = 0, b.moved
		}
		s.inTransit, g.reserved = s.inTransit+b.bytes, g.reserved+b.bytes
		g.admitted[b] = struct{}{}
		g.memory.Count(budget.Writes, b.bytes)
		b.countBacklog()
		if b != announced {
			go b.notify(true)
		}
	}
}

// sweep takes memory back from bodies that keep others waiting. It repeats while any body waits.
func (g *Gate) sweep() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for b := range g.admitted {
		s := b.sender
		limit := stallAfter
		if g.next() == nil {
			if limit = patience; g.waiting.Flow(s) == nil {
				continue // nobody needs its memory
			}
		}
		switch {
		case b.state == complete && time.Since(b.moved) >= patience:
			g.reserved, b.state = g.reserved-b.bytes, detached
			delete(g.admitted, b)
		case b.state == inTransit && time.Since(s.moved) >= limit:
			g.evictAll(s) // otherwise its next bodies would take the memory, and stall as well
		case b.state == inTransit && time.Since(b.moved) >= limit:
			b.evict()
		default:
			continue
		}
		g.admit(nil)
	}
	if g.sweeping = g.waiting.Len() > 0; g.sweeping {
		time.AfterFunc(sweepEvery, g.sweep)
	}
}

func (g *Gate) evictAll(s *Sender) {
	for f := g.waiting.Flow(s); f != nil && f.Len() > 0; {
		f.Front().evict()
	}
	for b := range g.admitted {
		if b.sender == s && b.state == inTransit {
			b.evict()
		}
	}
}

func (b *Body) evict() {
	b.end()
	go b.notify(false)
}
