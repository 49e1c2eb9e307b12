package budget

import (
	"context"
	"fmt"
	"math"
	"math/bits"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// A watch response that the transport has cannot be evicted: its memory returns only as fast as its client reads. So
// large responses are admitted to the class Watches by these rules, and Buffers give way to them.
//
//   - A party holds at most what it leaves free, so its clients cannot take the memory that another party needs. A value
//     that several of its responses share counts once.
//   - Slow responses get half of the memory, by the same rule. They wait in a queue of their own, which others pass.
//   - A response that is tiny beside the class passes all queues, while a small reserve lasts.
//   - One response at a time may exceed the class, so none is too large.
//   - Paused clients can hold a party's whole share for minutes. So a waiting response may bypass the line, in a quarter of
//     the memory, once its client has answered a ping. A client can also answer pings and read nothing. Such clients tend to
//     come together, so of a party's responses that were requested in the same second, one at a time may bypass the line.

// SmallResponse is the size below which a response needs no admission. A stream can have only a few of them in its
// transport, so they are part of its fixed cost.
var SmallResponse = threshold.New("budget.smallResponse", 16<<10, 200)

// sendingBytesMax has no effect on a real node. A simulation lowers it, so that small values have to wait.
var sendingBytesMax = threshold.New("budget.sendingBytes", math.MaxInt, 256<<20)

// expressDivisor limits a response in the express lane to that fraction of the class.
const expressDivisor = 1024

// lane is the part of the memory that a response uses, or the queue in which it waits.
type lane uint8

const (
	promptLane lane = iota
	slowLane
	expressLane   // has no queue
	bypassLane    // takes responses from all queues
	oversizedLane // only a queue, of the responses that wait for the overdraft
	lanes
)

// laneBytes is the memory in use in each lane.
type laneBytes [lanes]int64

func (u laneBytes) minus(other laneBytes) laneBytes {
	for l := range u {
		u[l] -= other[l]
	}
	return u
}

// sending has the admitted responses of a node.
type sending struct {
	used      laneBytes // without the overdraft
	overdraft *Response // the one that exceeds the class, or nil
	senders   map[Party]*sender
	// responsive has the waiters that may use the bypass lane, because their clients are running.
	responsive fairqueue.Queue[bypassGroup, *waiter]
}

// bypassGroup identifies waiters that enter the bypass lane in order. Only the first of each group is considered, so that
// a wake-up does not visit thousands of watchers that have resumed together.
type bypassGroup struct {
	sender    *sender
	cohort    int64
	sizeClass int // so that a response that is too large for the lane does not hold up much smaller ones
}

// sender has the responses of a party.
type sender struct {
	used      laneBytes
	waiting   [lanes]int
	responses int                 // that have not been released
	values    map[sharedValue]int // the number of responses that hold each value
	bypassing map[int64]bool      // the cohorts that have a response in the bypass lane
}

// sharedValue identifies a value by its memory.
type sharedValue struct {
	first *byte
	bytes int
	lane  lane
}

// Footprint is the memory that events hold until they are sent.
type Footprint struct {
	Private int64    // bytes that belong to one response alone
	Shared  [][]byte // non-empty values that other responses may hold too
}

// Bytes returns the size of the footprint if nothing is shared.
func (f Footprint) Bytes() int64 {
	bytes := f.Private
	for _, value := range f.Shared {
		bytes += int64(len(value))
	}
	return bytes
}

// Response is the memory of one large watch response. It is safe for concurrent use.
type Response struct {
	broker *Broker
	party  Party
	conn   any
	ping   func() <-chan struct{} // see Handoff.Ping

	// These are guarded by broker.mu.
	sender   *sender // nil after Release
	lane     lane
	private  int64 // includes reserved
	reserved int64 // granted to Reserve, and not yet used by Add
	values   []sharedValue
	queue    lane  // in which it waits
	cohort   int64 // the second in which it was requested, if it has waited
}

// NewResponse returns an empty response of a stream, which the caller must release. slow says that its client may take
// long to read it.
func (b *Broker) NewResponse(party Party, stream *Handoff, slow bool) *Response {
	party.copying = stream.Copies > 0
	r := &Response{broker: b, party: party, conn: stream.Conn, ping: stream.Ping}
	if slow {
		r.lane = slowLane
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	senders := b.mu.sending.senders
	if senders[party] == nil {
		senders[party] = &sender{values: map[sharedValue]int{}, bypassing: map[int64]bool{}}
	}
	r.sender = senders[party]
	r.sender.responses++
	return r
}

// roomLocked returns how much a party that holds own may add to a lane, if all parties together hold total.
func (b *Broker) roomLocked(l lane, own, total laneBytes) int64 {
	most := min(b.Most(Watches), int64(sendingBytesMax.Get()))
	if l == expressLane {
		return (most/whole - total[l] - own[l]) / 2
	}
	capacity := most - most/8 // the rest is for the express lane, and for the floor of Buffers
	if b.limit > 0 {
		otherClasses := b.common() - b.used[Watches].granted.Load()
		capacity = min(capacity, max(b.share(table[Watches].below)-otherClasses, most/8))
	}
	free := capacity - total[promptLane] - total[slowLane] - total[bypassLane]
	if l == bypassLane {
		return min(free, capacity/4-total[l]-own[l]) / 2
	}
	room := (free - own[promptLane] - own[slowLane]) / 2
	if l == slowLane {
		room = min(room, (capacity/2-total[l]-own[l])/2)
	}
	return room
}

func (r *Response) fitsLocked(l lane, bytes int64) bool {
	return bytes <= r.broker.roomLocked(l, r.sender.used, r.broker.mu.sending.used)
}

// oversizedLocked reports whether bytes would not fit even after the party's other responses have been sent.
func (r *Response) oversizedLocked(bytes int64) bool {
	others := r.broker.mu.sending.used.minus(r.sender.used)
	return bytes > r.broker.roomLocked(r.lane, laneBytes{}, others)
}

// Add takes the memory for more events, from the reservation if there is one. It returns false instead of waiting.
func (r *Response) Add(f Footprint) bool {
	r.broker.mu.Lock()
	defer r.broker.mu.Unlock()
	if !r.admitLocked(f) {
		return false
	}
	if r.broker.mu.sending.overdraft == r {
		f = Footprint{Private: f.Bytes()} // it shares nothing, so that no other response inherits its size
	}
	bytes := f.Private
	for _, value := range f.Shared {
		key := sharedValue{&value[0], len(value), r.lane}
		r.values = append(r.values, key)
		r.sender.values[key]++
		if r.sender.values[key] == 1 {
			bytes += int64(len(value))
		}
	}
	prepaid := min(bytes, r.reserved)
	r.reserved -= prepaid
	r.private += f.Private - prepaid
	r.countLocked(bytes - prepaid)
	return true
}

// admitLocked reports whether the response may grow. An empty one may move to the express lane or take the overdraft.
func (r *Response) admitLocked(f Footprint) bool {
	all := &r.broker.mu.sending
	cost := f.Private
	for _, value := range f.Shared {
		if r.sender.values[sharedValue{&value[0], len(value), r.lane}] == 0 {
			cost += int64(len(value))
		}
	}
	switch {
	case all.overdraft == r, cost <= r.reserved, r.private+cost < int64(SmallResponse.Get()):
	case r.sender.waiting[r.lane] == 0 && r.fitsLocked(r.lane, cost-r.reserved):
	case r.private > 0 || len(r.values) > 0:
		return false
	case f.Bytes() <= r.broker.Most(Watches)/expressDivisor && r.fitsLocked(expressLane, f.Bytes()):
		r.lane = expressLane
	case all.overdraft == nil && r.oversizedLocked(cost):
		all.overdraft = r
	default:
		return false
	}
	return true
}

func (r *Response) countLocked(bytes int64) {
	b := r.broker
	b.used[Watches].granted.Add(bytes)
	if b.mu.sending.overdraft != r {
		b.mu.sending.used[r.lane] += bytes
		r.sender.used[r.lane] += bytes
	}
}

// Reserve waits in the broker's line until bytes are reserved for Add, or ctx is done. The response must be empty.
// requested is when its client asked for the events, or when they happened.
func (r *Response) Reserve(ctx context.Context, bytes int64, requested time.Time) error {
	b := r.broker
	flow := Flow{Client: fmt.Sprint(r.party, r.party.copying)}
	w := &waiter{grant: Grant{class: Watches, flow: flow}, bytes: bytes, done: make(chan struct{}), response: r}
	b.mu.Lock()
	r.queue = r.lane
	r.cohort = requested.Unix()
	if r.oversizedLocked(bytes) {
		r.queue = oversizedLane
	}
	b.mu.lines[Watches].push(w)
	// Broker.waiting leaves it out: it may wait for minutes, and each request would have to lock the broker meanwhile.
	b.used[Watches].waiting.Add(1)
	r.sender.waiting[r.queue]++
	b.wakeResponsesLocked()
	b.mu.Unlock()

	if r.awaitPing(ctx, w) {
		b.offerBypass(w)
	}
	w.sleep(ctx, 0)
	b.mu.Lock()
	defer b.mu.Unlock()
	r.leaveLineLocked(w)
	return ctx.Err()
}

// awaitPing reports whether the client is running, as far as its transport can tell. It gives up when the wait is over.
func (r *Response) awaitPing(ctx context.Context, w *waiter) bool {
	if w.served() {
		return false
	}
	if r.ping == nil {
		return true
	}
	select {
	case <-r.ping():
		return true
	case <-w.done:
	case <-ctx.Done():
	}
	return false
}

func (w *waiter) served() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// offerBypass lets a waiter use the bypass lane from now on.
func (b *Broker) offerBypass(w *waiter) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if w.served() {
		return
	}
	group := bypassGroup{sender: w.response.sender, cohort: w.response.cohort, sizeClass: bits.Len64(uint64(w.bytes))}
	b.mu.sending.responsive.Push(group, &w.bypassEntry, w)
	b.wakeResponsesLocked()
}

func (r *Response) leaveLineLocked(w *waiter) {
	b := r.broker
	if !b.mu.lines[Watches].remove(w) {
		return
	}
	b.used[Watches].waiting.Add(-1)
	r.sender.waiting[r.queue]--
	b.mu.sending.responsive.Remove(&w.bypassEntry)
}

// reserveLocked ends the wait of a response, with the memory that it has asked for.
func (r *Response) reserveLocked(w *waiter) {
	r.leaveLineLocked(w)
	r.private = w.bytes
	r.reserved = w.bytes
	r.countLocked(w.bytes)
	close(w.done)
}

// wakeResponsesLocked reserves memory for the responses that can have it now.
func (b *Broker) wakeResponsesLocked() {
	b.serveLineLocked()
	if b.serveBypassLocked() {
		b.serveLineLocked() // one of them may have held up its queue
	}
}

// serveBypassLocked moves waiters to the bypass lane. It reports whether it has moved any.
func (b *Broker) serveBypassLocked() (moved bool) {
	for w := b.nextBypassLocked(); w != nil; w = b.nextBypassLocked() {
		r := w.response
		r.lane = bypassLane
		r.sender.bypassing[r.cohort] = true
		r.reserveLocked(w)
		moved = true
	}
	return moved
}

// nextBypassLocked returns a waiter that may enter the bypass lane now, or nil.
func (b *Broker) nextBypassLocked() *waiter {
	for group := range b.mu.sending.responsive.Flows() {
		w := group.Front()
		r := w.response
		cohortIsBusy := r.sender.bypassing[r.cohort]
		if !cohortIsBusy && r.fitsLocked(bypassLane, w.bytes) {
			return w
		}
	}
	return nil
}

// serveLineLocked reserves memory in turns. A queue whose first response does not fit holds up no other.
func (b *Broker) serveLineLocked() {
	l, all := &b.mu.lines[Watches], &b.mu.sending
	l.pass++
	for w := l.next(); w != nil; w = l.next() {
		r := w.response
		switch {
		case r.fitsLocked(r.lane, w.bytes):
		case all.overdraft == nil && r.oversizedLocked(w.bytes):
			all.overdraft = r
		default:
			w.queue.tried = l.pass
			continue
		}
		l.serve(w)
		r.reserveLocked(w)
	}
}

// Trim releases what Add has left of the reservation.
func (r *Response) Trim() {
	r.broker.mu.Lock()
	defer r.broker.mu.Unlock()
	if unused := r.reserved; unused > 0 {
		r.private -= unused
		r.reserved = 0
		r.countLocked(-unused)
		r.broker.wakeLocked()
	}
}

// Release frees the response's memory. It may be called again, and r may be nil.
func (r *Response) Release() {
	if r == nil {
		return
	}
	r.broker.mu.Lock()
	defer r.broker.mu.Unlock()
	s, all := r.sender, &r.broker.mu.sending
	if s == nil {
		return
	}
	bytes := r.private
	for _, key := range r.values {
		s.values[key]--
		if s.values[key] == 0 {
			delete(s.values, key)
			bytes += int64(key.bytes)
		}
	}
	r.countLocked(-bytes)
	r.sender, r.values = nil, nil
	if all.overdraft == r {
		all.overdraft = nil
	}
	if r.lane == bypassLane {
		delete(s.bypassing, r.cohort)
	}
	s.responses--
	if s.responses == 0 {
		delete(all.senders, r.party)
	}
	r.broker.wakeLocked()
}

// Awaited reports whether a response in the line needs this one's memory. With byOtherConn, those of its own connection
// do not count.
func (r *Response) Awaited(byOtherConn bool) bool {
	r.broker.mu.Lock()
	defer r.broker.mu.Unlock()
	for queue := range r.broker.mu.lines[Watches].waiters.Flows() {
		if r.sender == nil || !r.blocksLocked(queue.Front()) {
			continue
		}
		for w := range queue.Values() {
			if !byOtherConn || w.response.conn != r.conn {
				return true
			}
		}
	}
	return false
}

// blocksLocked reports whether the response is a reason why another has to wait. A party that has used up its own share
// waits only for itself.
func (r *Response) blocksLocked(w *waiter) bool {
	if r.lane == expressLane {
		return false // no response in the line gets that memory
	}
	b, other := r.broker, w.response
	oversized := other.oversizedLocked(w.bytes)
	if b.mu.sending.overdraft == r {
		return oversized
	}
	own, total := other.sender.used, b.mu.sending.used
	responsible := r.sender == other.sender
	if oversized {
		own, total = laneBytes{}, total.minus(own)
		canEverFit := w.bytes <= b.roomLocked(other.lane, laneBytes{}, laneBytes{})
		responsible = canEverFit && r.sender != other.sender
	}
	onlySlowLaneIsFull := w.bytes <= b.roomLocked(promptLane, own, total)
	return responsible && (r.lane != promptLane || !onlySlowLaneIsFull)
}
