// Package pace adapts a node's batching: it widens the windows when the network is slow, and makes queues linger
// when the CPUs are saturated (linger.go). A busy server can also throttle its callers' windows (governor.go).
//
// A batching window allows few calls in flight, so that requests that arrive meanwhile share the next call.
// That saves CPU when a round trip is short. When it is long, each such window adds up to a round trip of
// latency. So a window keeps its own limit, and in addition may send every eighth of a round trip:
//
//	if inFlight < limit || window.Open(inFlight) {
//		window.Sent()
//		send()
//	}
//
// Pacing affects only when a call is sent. Correctness never depends on it.
package pace

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

const (
	// InFlightMax limits the calls in flight of a paced window: enough for calls that take four round trips.
	InFlightMax = 32
	// sendsPerRoundTrip is how often a paced window may send within one round trip.
	sendsPerRoundTrip = 8
	// roundTripMin is the round trip below which pacing is off, because larger batches are worth more.
	roundTripMin = 500 * time.Microsecond
	// period is the minimum time for which a round-trip sample is remembered. It is remembered for at most twice as
	// long.
	period = time.Minute
	// throttleMax limits the interval that a server can impose.
	throttleMax = 50 * time.Millisecond
	// timerResolution is how late a timer may fire in an idle process.
	timerResolution = time.Millisecond
)

// Meter estimates a node's network round trip. It uses the lowest recent sample of each peer, because an
// average would grow with the load. Of all peers it takes the median, which is the distance to a quorum. It also
// knows which peers are in the node's zone.
//
// The zero value is ready for use, and is safe for concurrent use. A nil Meter never paces.
type Meter struct {
	roundTrip atomic.Int64
	linger    atomic.Int64
	near      atomic.Pointer[map[ids.NodeID]bool] // replaced, never changed

	mu struct {
		sync.Mutex
		since             time.Time // start of the current period
		current, previous map[ids.NodeID]time.Duration
	}
}

// Observe records the duration of a successful call to a peer.
func (m *Meter) Observe(peer ids.NodeID, took time.Duration) {
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.current == nil || now.Sub(m.mu.since) >= period {
		m.mu.since, m.mu.previous, m.mu.current = now, m.mu.current, map[ids.NodeID]time.Duration{}
	}
	if lowest, ok := m.mu.current[peer]; ok && lowest <= took {
		return
	}
	m.mu.current[peer] = took
	all := make([]time.Duration, 0, len(m.mu.current))
	for n, d := range m.mu.current {
		if old, ok := m.mu.previous[n]; ok {
			d = min(d, old)
		}
		all = append(all, d)
	}
	for n, d := range m.mu.previous {
		if _, ok := m.mu.current[n]; !ok {
			all = append(all, d)
		}
	}
	slices.Sort(all)
	m.roundTrip.Store(int64(all[(len(all)-1)/2]))
}

// RoundTrip returns the estimate, or 0 if there is none.
func (m *Meter) RoundTrip() time.Duration {
	if m == nil {
		return 0
	}
	return time.Duration(m.roundTrip.Load())
}

// Interval returns the time between two paced sends, or 0 if pacing is off. Pacing spends CPU time to save latency, so
// a saturated node does not pace. Its calls are slow on any network, and pacing would make them slower still.
func (m *Meter) Interval() time.Duration {
	if d := m.RoundTrip(); d >= roundTripMin && m.Linger() == 0 {
		return d / sendsPerRoundTrip
	}
	return 0
}

// Window paces one queue. The queue's own lock must guard it. The zero value never opens.
type Window struct {
	Meter *Meter
	// Wake is called on a timer's goroutine when a send that Open has denied is due. It should try again.
	Wake func()

	least       time.Duration // minimum interval between two sends; see Throttle
	sent, armed time.Time
	timer       *time.Timer
}

// Open reports whether waiting work may be sent now, although the queue's own limit is reached. If the last
// send is too recent, it arranges a call of Wake. With InFlightMax calls in flight it does not: the queue
// tries again when one of them returns.
func (w *Window) Open(inFlight int) bool {
	interval := w.Meter.Interval()
	return interval > 0 && inFlight < InFlightMax && w.elapsed(interval)
}

// Throttle sets the least interval between two sends, as a server's Governor has asked. 0 ends the throttling.
func (w *Window) Throttle(interval time.Duration) { w.least = min(interval, throttleMax) }

// Throttled reports whether waiting work must not be sent yet, even within the queue's own limit. It then arranges a
// call of Wake. An interval that a timer cannot measure applies only while a call is in flight, whose response will
// prompt the queue.
func (w *Window) Throttled(inFlight int) bool {
	return w.least > 0 && (inFlight > 0 || w.least >= timerResolution) && !w.elapsed(w.least)
}

// elapsed reports whether an interval has passed since the last send, and otherwise arranges a call of Wake.
func (w *Window) elapsed(interval time.Duration) bool {
	due := w.sent.Add(interval)
	wait := time.Until(due)
	switch {
	case wait <= 0:
		return true
	case w.timer == nil:
		w.timer = time.AfterFunc(wait, w.Wake)
	case !w.armed.Equal(due):
		w.timer.Reset(wait)
	}
	w.armed = due
	return false
}

// Sent records a send, whether Open or the queue's own limit allowed it.
func (w *Window) Sent() {
	if w.least > 0 || w.Meter.Interval() > 0 {
		w.sent = time.Now()
	}
}

// Stop cancels a pending call of Wake.
func (w *Window) Stop() {
	if w.timer != nil {
		w.timer.Stop()
		w.armed = time.Time{}
	}
}
