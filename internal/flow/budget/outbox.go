package budget

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// Outbox admits the large watch responses that a node hands to its transports. Unlike a queued event, such a response
// cannot be evicted: its memory is free only once the client has read it, or its connection is closed.
//
//	Admit ─── fits ───────────────────────────► Lease ── Handoff ──► transport ── Release
//	  └─ does not fit ─► Wait ─► Ticket ─► Admit ─┘
//
// A party may hold as much as it leaves free, so its stalled clients never take the memory that another party needs.
// One response at a time may exceed that, so no response is too large. A value that several responses of a party share
// counts once. Leases count in the class Watches, and tickets show as its waiting requests.
//
// It is safe for concurrent use, and its mutex is taken after any other of its callers.
type Outbox struct {
	broker   *Broker
	capacity int64

	mu        sync.Mutex
	used      int64  // without the overdraft
	overdraft *Lease // the one lease that did not fit, or nil
	senders   map[Party]*sender
	waiting   map[*sender]struct{} // those with tickets
}

// SmallResponse is the size below which a response is always admitted. A stream can have only a few of them in its
// transport, so they are part of its fixed cost.
var SmallResponse = threshold.New("budget.smallResponse", 16<<10, 200)

// outboxBytesMax has no effect on a real node. A simulation sets it, to fill an Outbox with small values.
var outboxBytesMax = threshold.New("budget.outboxBytes", math.MaxInt, 256<<20)

// ticketKept is how long memory stays reserved for a ticket. Its owner may have to read the response from disk first.
const ticketKept = 10 * time.Second

// sender is a party's part of an Outbox.
type sender struct {
	party   Party
	bytes   int64
	leases  int
	values  map[sharedValue]int // the number of leases that hold each value
	tickets []*Ticket           // oldest first
}

// sharedValue identifies a value by its memory.
type sharedValue struct {
	first *byte
	bytes int
}

// Footprint is the memory that a response holds until it is sent.
type Footprint struct {
	Private int64    // bytes that belong to this response alone
	Shared  [][]byte // non-empty values that other responses may hold too
}

// Bytes returns the size of the response if nothing is shared.
func (f Footprint) Bytes() int64 {
	bytes := f.Private
	for _, value := range f.Shared {
		bytes += int64(len(value))
	}
	return bytes
}

// NewOutbox returns an outbox with half of the class Watches. The rest is for Buffers. b may be nil.
func NewOutbox(b *Broker) *Outbox {
	capacity := min(b.Most(Watches)/2, int64(outboxBytesMax.Get()))
	return &Outbox{broker: b, capacity: capacity, senders: map[Party]*sender{}, waiting: map[*sender]struct{}{}}
}

// Admit returns a lease for a response, or nil if the response has to wait. A ticket that is ready and large enough
// guarantees the lease. ticket may be nil, and is closed if a lease is returned.
func (o *Outbox) Admit(party Party, f Footprint, ticket *Ticket) *Lease {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := o.senderLocked(party)
	defer o.forgetIdleLocked(s)
	cost := s.cost(f)
	var overdraws bool
	switch {
	case ticket != nil && ticket.reserved != nil && cost <= ticket.bytes:
		overdraws = o.overdraft == ticket.reserved
	case cost < int64(SmallResponse.Get()):
	case len(s.tickets) > 0:
		return nil
	case o.fitsLocked(s, cost):
	case o.mayOverdrawLocked(s, cost):
		overdraws = true
	default:
		return nil
	}
	if ticket != nil {
		s.leases++ // keeps the sender while it has neither the ticket nor the lease
		ticket.closeLocked()
		s.leases--
	}
	lease := o.leaseLocked(s, f, overdraws)
	if ticket != nil {
		o.grantLocked()
	}
	return lease
}

// cost returns the memory that a response would add.
func (s *sender) cost(f Footprint) int64 {
	bytes := f.Private
	for _, value := range f.Shared {
		if s.values[sharedValue{&value[0], len(value)}] == 0 {
			bytes += int64(len(value))
		}
	}
	return bytes
}

func (o *Outbox) senderLocked(party Party) *sender {
	s := o.senders[party]
	if s == nil {
		s = &sender{party: party, values: map[sharedValue]int{}}
		o.senders[party] = s
	}
	return s
}

func (o *Outbox) forgetIdleLocked(s *sender) {
	if len(s.tickets) > 0 {
		return
	}
	delete(o.waiting, s)
	if s.leases == 0 {
		delete(o.senders, s.party)
	}
}

func (o *Outbox) fitsLocked(s *sender, bytes int64) bool { return s.bytes+bytes <= o.capacity-o.used }

// mayOverdrawLocked reports whether a response may exceed the capacity. One that would fit once its party's other
// responses are sent waits for that, and leaves the overdraft to those that have no other way.
func (o *Outbox) mayOverdrawLocked(s *sender, bytes int64) bool {
	return o.overdraft == nil && (s.leases == 0 || bytes > o.capacity/2)
}

// Lease is the memory of an admitted response. It is free once each holder has called Release.
type Lease struct {
	outbox    *Outbox
	sender    *sender
	footprint Footprint
	holders   int // guarded by outbox.mu
}

func (o *Outbox) leaseLocked(s *sender, f Footprint, overdraws bool) *Lease {
	l := &Lease{outbox: o, sender: s, footprint: f, holders: 1}
	s.leases++
	if overdraws {
		// The overdraft shares nothing, so that the other leases never inherit its size.
		l.footprint = Footprint{Private: f.Bytes()}
		o.overdraft = l
		o.broker.Count(Watches, l.footprint.Private)
		return l
	}
	bytes := f.Private
	for _, value := range f.Shared {
		key := sharedValue{&value[0], len(value)}
		s.values[key]++
		if s.values[key] == 1 {
			bytes += int64(len(value))
		}
	}
	o.countLocked(s, bytes)
	return l
}

func (o *Outbox) countLocked(s *sender, bytes int64) {
	s.bytes += bytes
	o.used += bytes
	o.broker.Count(Watches, bytes)
}

// Release ends the caller's hold. l may be nil.
func (l *Lease) Release() {
	if l == nil {
		return
	}
	o := l.outbox
	o.mu.Lock()
	defer o.mu.Unlock()
	l.holders--
	if l.holders == 0 {
		l.freeLocked()
		o.grantLocked()
	}
}

func (l *Lease) freeLocked() {
	o, s := l.outbox, l.sender
	defer o.forgetIdleLocked(s)
	s.leases--
	bytes := l.footprint.Private
	if o.overdraft == l {
		o.overdraft = nil
		o.broker.Count(Watches, -bytes)
		return
	}
	for _, value := range l.footprint.Shared {
		key := sharedValue{&value[0], len(value)}
		s.values[key]--
		if s.values[key] == 0 {
			delete(s.values, key)
			bytes += int64(len(value))
		}
	}
	l.footprint.Shared = nil
	o.countLocked(s, -bytes)
}

// Ticket is a place in the line for an Outbox. Once it is ready, memory is reserved for it, until it is used by Admit,
// is closed, or expires.
type Ticket struct {
	outbox *Outbox
	sender *sender
	bytes  int64
	wake   func()

	// These are guarded by outbox.mu.
	reserved *Lease // nil unless it is ready
	expiry   *time.Timer
	closed   bool
}

// Wait returns a ticket for a response of the given size. wake is called when the ticket gets ready or expires, perhaps
// before Wait returns. It must not block or call the outbox.
func (o *Outbox) Wait(party Party, bytes int64, wake func()) *Ticket {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := o.senderLocked(party)
	t := &Ticket{outbox: o, sender: s, bytes: bytes, wake: wake}
	s.tickets = append(s.tickets, t)
	o.waiting[s] = struct{}{}
	o.countWaiting(1)
	o.grantLocked()
	return t
}

func (o *Outbox) countWaiting(delta int32) {
	if o.broker != nil {
		o.broker.used[Watches].waiting.Add(delta)
	}
}

// grantLocked reserves memory for the tickets that fit, starting with the party that holds least.
func (o *Outbox) grantLocked() {
	if len(o.waiting) == 0 {
		return
	}
	senders := slices.SortedFunc(maps.Keys(o.waiting), func(a, b *sender) int { return cmp.Compare(a.bytes, b.bytes) })
	for _, s := range senders {
		for len(s.tickets) > 0 {
			t := s.tickets[0]
			fits := o.fitsLocked(s, t.bytes)
			if !fits && !o.mayOverdrawLocked(s, t.bytes) {
				break
			}
			s.tickets[0] = nil
			s.tickets = s.tickets[1:]
			o.countWaiting(-1)
			t.reserved = o.leaseLocked(s, Footprint{Private: t.bytes}, !fits)
			t.expiry = time.AfterFunc(ticketKept, func() {
				t.Close()
				t.wake()
			})
			t.wake()
		}
		o.forgetIdleLocked(s)
	}
}

// State reports whether memory is reserved for the ticket, and whether the ticket is of no further use.
func (t *Ticket) State() (ready, closed bool) {
	t.outbox.mu.Lock()
	defer t.outbox.mu.Unlock()
	return t.reserved != nil, t.closed
}

// Close leaves the line, or frees the reserved memory. It may be called again, and t may be nil.
func (t *Ticket) Close() {
	if t == nil {
		return
	}
	t.outbox.mu.Lock()
	defer t.outbox.mu.Unlock()
	t.closeLocked()
	t.outbox.grantLocked()
}

func (t *Ticket) closeLocked() {
	if t.closed {
		return
	}
	t.closed = true
	if t.reserved != nil {
		t.expiry.Stop()
		t.reserved.freeLocked()
		t.reserved = nil
		return
	}
	s := t.sender
	s.tickets = slices.DeleteFunc(s.tickets, func(other *Ticket) bool { return other == t })
	t.outbox.countWaiting(-1)
	t.outbox.forgetIdleLocked(s)
}

// Handoff passes the lease of a response from a stream's handler to its transport, which may keep the response long
// after Send has returned. Only the goroutine that sends uses it.
type Handoff struct {
	// Copies is how many copies of a response's large values the transport makes: 0 if it encodes them with package
	// kvwire. It is set before the handler starts.
	Copies int

	lease *Lease
}

type handoffKey struct{}

// WithHandoff returns the context for a stream whose transport takes leases.
func WithHandoff(ctx context.Context, h *Handoff) context.Context {
	return context.WithValue(ctx, handoffKey{}, h)
}

// HandoffOf returns the Handoff of a stream. If its transport has none, leases end when Send returns.
func HandoffOf(ctx context.Context) *Handoff {
	if h, ok := ctx.Value(handoffKey{}).(*Handoff); ok {
		return h
	}
	return &Handoff{}
}

// Party returns the party whose line and share of an Outbox the stream of a user has. Copies are never shared, so a few
// stalled JSON or compressed streams fill a share. They have their own, and thus do not delay the user's other streams.
func (h *Handoff) Party(user Party) Party {
	user.copying = h.Copies > 0
	return user
}

// Offer names the lease that covers the next messages, or none with nil. The caller keeps its own hold.
func (h *Handoff) Offer(l *Lease) { h.lease = l }

// Take is called by the transport during Send. It returns nil if the message has no lease. Otherwise the message is
// already counted, and the transport must call Release exactly once, when it has freed the message.
func (h *Handoff) Take() *Lease {
	l := h.lease
	if l != nil {
		l.outbox.mu.Lock()
		defer l.outbox.mu.Unlock()
		l.holders++
	}
	return l
}
