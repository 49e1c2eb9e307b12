// Package inflight limits the work that a node's clients have in flight to what the cluster can finish in time.
//
// The excess waits on the client's node, where it holds no lock, uses no CPU, and is dropped if its client leaves.
// Waiting also slows the clients down. If they were rejected at once, their retries would use up the CPU.
//
//	request ─┬─ the node is lightly loaded ──────────────────────────────┬─► in flight ─► Ticket.Done
//	         └─ its lane ─┬─ the window has room ────────────────────────┤                    │
//	                      └─ its client's queue ─► clients take turns ───┘     the latency adjusts the window
//
// Latency is the only signal, so nodes exchange nothing, and it does not matter which resource is the bottleneck.
// Among several users, those with much in flight get their own lanes with a lower target, so they wait first: see heavy.go.
//
// # Invariants
//
//   - A request waits only for requests of its own lane, so a slow or unavailable range delays no other.
//   - A lane with nothing in flight admits a request of any cost.
//   - A request is admitted only while its client has time left for it. A rejected request has had no effect.
package inflight

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/fairqueue"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/prometheus/client_golang/prometheus"
)

// lightLoad is the total cost, in keys, up to which a node admits everything. It is also the minimum window, which
// the busy lanes share: if so few requests are slow, load is not the cause, and smaller batches would not help.
var lightLoad = threshold.New("inflight.lightLoad", 256, 2)

// The reasons for rejecting a request.
var (
	ErrFull = errors.New("no memory for more queued requests")
	ErrLate = errors.New("the request was queued for too long")
)

// Config configures a Gate. Memory and Registerer are optional.
type Config struct {
	// Target is the latency that admitted requests should have under overload.
	Target time.Duration
	// WaitMax is how long a request may be queued. Large writes may wait longer: see Waiter.rejectAt.
	WaitMax time.Duration
	// GetBytes and ScanBytes are the memory that an admitted read of a key or of a span reserves.
	GetBytes, ScanBytes int64
	// WriteBytes is about the most memory that an admitted large write reserves for each unit of its cost.
	WriteBytes int64
	// Client names the party that a request belongs to. Each gets the same number of turns.
	Client func(context.Context) string
	// User names the user of a request, or returns "" if the cluster is not shared. It is called only under load.
	User       func(context.Context) string
	Memory     *budget.Broker
	Registerer prometheus.Registerer
}

// Gate admits the requests of one node's clients. It is safe for concurrent use.
type Gate struct {
	cfg     Config
	queued  prometheus.Gauge
	load    atomic.Int64 // the cost of all requests, queued or in flight
	users   users
	created time.Time

	mu struct {
		sync.Mutex
		lanes       map[Lane]*lane
		busy        int // lanes with requests, queued or in flight
		queues      int
		queuedUsers int
		queuedBytes int64
		woken       []*Waiter                               // their callbacks are due
		expiring    fairqueue.Queue[time.Duration, *Waiter] // by when they are rejected, since created
		timers      map[time.Duration]bool                  // the times for which expire is scheduled
		sweptAt     time.Time
	}
}

// New returns a gate.
func New(cfg Config) *Gate {
	g := &Gate{cfg: cfg, created: time.Now(), queued: prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pontoon_router_queued_requests",
		Help: "Requests that wait for admission because their ranges are overloaded or unavailable.",
	})}
	g.mu.lanes, g.mu.timers = map[Lane]*lane{}, map[time.Duration]bool{}
	if cfg.Registerer != nil {
		cfg.Registerer.MustRegister(g.queued)
	}
	return g
}

// Ticket stands for an admitted request. The zero Ticket holds nothing. It is not safe for concurrent use.
type Ticket struct {
	gate   *Gate
	cost   int64
	lane   *lane         // nil: it was admitted under light load
	target time.Duration // that of the lane, or less if the client has a short deadline
	begun  time.Time
	period int   // lane.period at the time
	user   *user // nil: unknown
	heavy  bool  // the user was, when the request arrived
	probe  bool  // it measures lane.base

	bottleneck bool // it is a get, and Lane.Bottleneck was set
}

// count returns the ticket of a new request, and whether it can bypass the lanes.
func (g *Gate) count(ctx context.Context, cost int64) (t Ticket, light bool) {
	t = Ticket{gate: g, cost: cost}
	load := g.load.Add(cost) - cost
	if load > heavyLoad()/heavyShare { // well below it, because the requests before that go uncounted
		t.user = g.userOf(ctx)
		t.heavy = t.user != nil && t.user.load.Add(cost)-cost >= heavyLoad()
	}
	return t, !t.heavy && load < int64(lightLoad.Get()) && !t.oversized()
}

// oversized reports whether a request exceeds a light load by itself. One too many on each node can then make all of them
// time out, so it never bypasses its lane, and has to fit into the window as a whole.
func (t *Ticket) oversized() bool { return t.cost > int64(lightLoad.Get()) }

// uncount is the inverse of count. It clears the ticket.
func (t *Ticket) uncount() {
	if t.gate.load.Add(-t.cost); t.user != nil {
		t.user.load.Add(-t.cost)
	}
	*t = Ticket{}
}

// TryAdmit admits a request if it need not wait. Under light load it takes no lock, and does not call laneOf.
func (g *Gate) TryAdmit(ctx context.Context, cost int64, laneOf func() Lane) (Ticket, bool) {
	t, light := g.count(ctx, cost)
	if light {
		return t, true
	}
	key := laneOf()
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.joinLocked(ctx, &t, key) {
		g.leaveLocked(&t)
		return Ticket{}, false
	}
	return t, true
}

// joinLocked adds a request to its lane, and admits it if there is room.
func (g *Gate) joinLocked(ctx context.Context, t *Ticket, key Lane) (admitted bool) {
	now := time.Now()
	if now.Sub(g.mu.sweptAt) > g.cfg.WaitMax {
		g.mu.sweptAt = now
		maps.DeleteFunc(g.mu.lanes, func(_ Lane, l *lane) bool { return l.requests == 0 && now.Sub(l.aged) > g.cfg.WaitMax })
	}
	if t.heavy {
		key.heavy = t.user
	}
	t.bottleneck, key.Bottleneck = key.Bottleneck && key.Kind == 0, false
	l := g.mu.lanes[key]
	if l == nil {
		l = newLane(g, key)
		g.mu.lanes[key] = l
	}
	if l.requests++; l.requests == 1 {
		g.mu.busy++
	}
	t.lane, t.target = l, l.target
	if key.Scattered && l.bulk && t.oversized() {
		t.target /= 2 // it gains nothing from waiting for a batch, and needs the time for a second attempt
	}
	if deadline, ok := ctx.Deadline(); ok { // the other half is for the queue, and for variance
		t.target = min(t.target, max(deadline.Sub(now)/2, 1))
	}
	return l.waiting.Len() == 0 && l.admit(t, now)
}

// leaveLocked is the inverse of joinLocked. It clears the ticket.
func (g *Gate) leaveLocked(t *Ticket) {
	if t.lane.requests--; t.lane.requests == 0 {
		g.mu.busy--
	}
	t.uncount()
}

// Done ends a request with its result. It does not block, and only the first call has an effect.
func (t *Ticket) Done(err error) {
	g, l := t.gate, t.lane
	switch {
	case l != nil:
		g.mu.Lock()
		defer g.mu.Unlock()
		now := time.Now()
		l.finish(t, now, err == nil)
		g.leaveLocked(t)
		l.dispatch(now)
	case g != nil:
		t.uncount()
	}
}

// Cancel returns a ticket that was not used.
func (t *Ticket) Cancel() { t.Done(context.Canceled) }
