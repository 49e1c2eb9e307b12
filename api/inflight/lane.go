package inflight

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Lane identifies requests that wait for the same things, and so share a window.
type Lane struct {
	Kind Kind
	// Range has the first key of the requests. If they span ranges, Last is where they end. 0 means unknown.
	Range, Last ids.RangeID
	// Scattered is for transactions with keys in several ranges. They share a lane, because a window for each
	// combination of ranges would limit nothing.
	Scattered bool
	// Local says that this node has a replica of Range.
	Local bool
	// Bottleneck says that this node leads Range, and is saturated. It does not select a different lane.
	Bottleneck bool

	heavy *user // nil for the lane that all other users share
}

// Kind separates the requests for one range, which can differ widely in latency and availability.
type Kind uint8

// A Kind is any combination of these. 0 is a linearizable read of single keys.
const (
	Write Kind = 1 << iota
	Scan
	Large // a list with a large response, or a mutation of many keys or bytes
	Serializable
	Leased // it needs the range of a lease
)

// lane is the state of a Lane. It is guarded by gate.mu.
type lane struct {
	gate     *Gate
	target   time.Duration
	least    float64       // the minimum window, if no other lane is busy
	window   float64       // the cost that may be in flight
	latency  time.Duration // the recent peak of successful requests, or an estimate if they all time out
	served   time.Time     // when a request last succeeded
	requests int           // queued or in flight
	admitted int64         // requests in flight, of any age
	reserves int64         // the memory for reads that each of them holds
	bulk     bool          // its requests are large writes
	base     *baseline     // nil unless it belongs to a heavy user

	// flying is the cost in flight that was admitted in this period, and in the one before. Older requests do not
	// count: they are probably blocked, as by a lock, and must not block the lane in turn.
	flying    [2]int64
	period    int
	length    time.Duration // of a period
	lengthMin time.Duration
	aged      time.Time // when the period began

	waiting     fairqueue.Queue[string, *Waiter] // by client
	queuedBytes map[string]int64                 // by client; includes requests that have lost their turn, and wait to be rejected
	timer       *time.Timer                      // starts the next period while requests are queued
}

// periodTargets is the length of a period, in multiples of the target latency.
const periodTargets = 2

// localGetsFactor raises the minimum window of gets from a local replica. Any number of them share one claim, so
// holding them back does not relieve a slow leader, and they take a fraction of a write's CPU time here.
const localGetsFactor = 4

// bottleneckShare divides the target of a saturated leader's own gets, while their window exceeds a light load. The reads of
// all other nodes wait behind them, so at the full target, those nodes would keep to their minimum windows and stay idle.
const bottleneckShare = 4

func newLane(g *Gate, key Lane) *lane {
	l := &lane{gate: g, target: g.cfg.Target, least: float64(lightLoad.Get()), served: time.Now(), queuedBytes: map[string]int64{}}
	if key.Scattered {
		l.target *= 2 // they take two rounds
	}
	l.lengthMin = periodTargets * l.target
	l.length, l.bulk = l.lengthMin, key.Kind&(Write|Large) == Write|Large
	if key.Scattered && key.Kind&Write != 0 {
		l.target *= 2 // they also wait for the batch ahead; a longer period would let a failed range block the lane for longer
	}
	if key.heavy != nil {
		l.base, l.least = &baseline{}, l.least/heavyWindowShare
	}
	if key.Local && key.Kind == 0 {
		l.least *= localGetsFactor
	}
	switch {
	case key.Kind&(Write|Large|Leased) != 0:
	case key.Kind&Scan != 0:
		l.reserves = g.cfg.ScanBytes
	default:
		l.reserves = g.cfg.GetBytes
	}
	return l
}

func (l *lane) inFlight() float64 { return float64(l.flying[0] + l.flying[1]) }

// withinShare reports whether the lane holds less of the memory for reads than is still free. So lanes whose ranges stop
// responding leave some for the others, however large their windows are. The fixed limit covers requests that are admitted
// together, and have yet to reserve their memory. Large writes are limited likewise, because they can wait here for
// much longer, and in greater numbers, than for the memory itself.
func (l *lane) withinShare() bool {
	held, memory := l.admitted*l.reserves, l.gate.cfg.Memory
	if l.bulk {
		held = int64(l.inFlight()) * l.gate.cfg.WriteBytes
		return held == 0 || held < memory.FreeForWrites()
	}
	return held == 0 || held < memory.Most(budget.Reads)/2 && memory.Has(budget.Reads, held)
}

// admit starts a request if the window has room.
func (l *lane) admit(t *Ticket, now time.Time) bool {
	if now.Sub(l.aged) >= l.length {
		l.flying, l.period, l.aged = [2]int64{0, l.flying[0]}, l.period+1, now
	}
	if !l.withinShare() {
		return false
	}
	// The minimum window yields to short deadlines, and to very late responses, as when many nodes send to one.
	// Lateness counts twice, because late requests also drop out of flying.
	late := max(1, l.latency.Seconds()/(periodTargets*l.target).Seconds())
	least := l.least / float64(l.gate.mu.busy) * t.target.Seconds() / l.target.Seconds() / (late * late)
	if t.bottleneck {
		least = min(least, float64(lightLoad.Get()))
	}
	t.probe = l.probing(now)
	room := l.window - l.inFlight()
	if l.inFlight() >= least && (t.probe || room <= 0 || t.oversized() && room < float64(t.cost)) {
		return false
	}
	l.window = max(l.window, l.inFlight())
	l.flying[0] += t.cost
	l.admitted++
	t.begun, t.period = now, l.period
	return true
}

// finish adjusts the window by the latency of a request. Over one round trip it doubles if requests take no time, stays
// if they take the target, and at worst halves. A quick failure proves no capacity, nor does a window that is mostly unused.
func (l *lane) finish(t *Ticket, now time.Time, succeeded bool) {
	l.admitted--
	took := now.Sub(t.begun)
	slack := 1 - took.Seconds()/t.target.Seconds()
	if t.bottleneck && l.window > float64(lightLoad.Get()) {
		slack = min(slack, 1-bottleneckShare*took.Seconds()/l.target.Seconds())
	}
	if l.base != nil {
		slack = min(slack, l.heavySlack(t, now, succeeded))
	}
	slack = max(slack, -0.5)
	if slack < 0 || succeeded && l.window < 2*l.inFlight() {
		l.window = max(0, l.window+slack*float64(t.cost))
	}
	if succeeded {
		// If it fell at once, all nodes would reopen their minimum windows together, and flood the range again.
		decayed := time.Duration(float64(l.latency) * (1 - now.Sub(l.served).Seconds()/l.gate.cfg.WaitMax.Seconds()))
		l.latency, l.served = max(took, decayed), now
		if l.bulk {
			// One from each node can take longer than a period. If they counted as blocked, more would start until all time out.
			l.length = max(l.lengthMin, took)
		}
	} else if took > t.target {
		l.latency = max(l.latency, min(now.Sub(l.served), l.gate.cfg.WaitMax))
	}
	if age := l.period - t.period; age < len(l.flying) {
		l.flying[age] -= t.cost
	}
}

// dispatch admits queued requests while there is room, one from each client in turn.
func (l *lane) dispatch(now time.Time) {
	for l.waiting.Len() > 0 {
		f := l.waiting.Next()
		w := f.Front()
		if w.tooLate(now) {
			l.waiting.Remove(&w.entry)
			continue
		}
		if !l.admit(&w.ticket, now) {
			return
		}
		l.waiting.EndTurn(f)
		l.remove(w)
		w.relaxTarget(now)
		w.wakeLocked(nil)
	}
}

func (l *lane) push(w *Waiter, client string) {
	w.client, w.queued = client, true
	l.waiting.Push(client, &w.entry, w)
	if l.queuedBytes[client] == 0 {
		l.gate.mu.queues++
	}
	l.queuedBytes[client] += w.bytes
	w.countLocked(w.bytes)
	l.setTimer()
}

func (l *lane) remove(w *Waiter) {
	w.queued = false
	l.gate.mu.expiring.Remove(&w.expiry)
	l.waiting.Remove(&w.entry)
	w.countLocked(-w.bytes)
	if l.queuedBytes[w.client] -= w.bytes; l.queuedBytes[w.client] == 0 {
		delete(l.queuedBytes, w.client)
		l.gate.mu.queues--
	}
}

func (l *lane) setTimer() {
	if l.timer != nil || l.waiting.Len() == 0 {
		return
	}
	l.timer = time.AfterFunc(l.length-time.Since(l.aged), func() {
		l.gate.mu.Lock()
		defer l.gate.mu.Unlock()
		l.timer = nil
		l.dispatch(time.Now())
		l.setTimer()
	})
}
