// Package throttle delays client writes that the disks of their replicas cannot absorb.
//
// A write waits on the node that received it, where it holds no lock and can still be canceled. Nothing else passes
// through here, so keep-alives, the later steps of transactions and the placement group never wait.
//
// While a node has writes, it polls their replicas for limits in the background (poll.go). A write then waits for the
// leader and a majority, as its commit will. So one slow follower delays nothing. It drops appends if it must, and
// catches up later. A node that does not answer has no limit.
package throttle

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
)

// bulkBytes is the cost from which a write is a bulk write.
var bulkBytes = threshold.New("throttle.bulkBytes", 32<<10, keyBytes)

const (
	// keyBytes is the cost of a key besides its size, so that a batch of small keys is a bulk write too.
	keyBytes = 256
	// waitMax is how far ahead turns are booked. It leaves a write time to finish before a typical client gives up.
	waitMax = 4 * time.Second
	// A bulk write without a turn asks again, because the limits will have changed by a later one. It may book further ahead
	// by 1/seniority of the time that it has waited, so that newer writes cannot starve it.
	askEvery  = waitMax / 4
	seniority = 4
	// Waiting writes of each kind may hold this fraction of the memory for writes. Each takes waiterBytes and its size.
	waitingShare = 4
	waiterBytes  = 16 << 10
	// While no limit applies to small writes, only one per sampleEvery looks up its replicas.
	sampleEvery = time.Second
)

// kind is a kind of write. Each has its own limit and queue.
type kind int

const (
	small kind = iota
	bulk
	kinds
)

var kindNames = [kinds]string{"small", "bulk"}

// ErrOverloaded rejects a write that would have to wait too long.
var ErrOverloaded = errors.New("the disks of the replicas cannot keep up")

// Deps are the dependencies of a Gate.
type Deps struct {
	Self ids.NodeID
	Disk *diskio.Disk
	// Route returns a key's range and its probable leader, or nil. It must not block.
	Route func(key []byte) (*ids.Descriptor, ids.NodeID)
	// Call calls Handle on another node. It must not block, and calls done exactly once.
	Call       func(ctx context.Context, to ids.NodeID, payload []byte, done func([]byte, error))
	Memory     *budget.Broker
	Registerer prometheus.Registerer
}

// Gate admits the writes of one node's clients. It is safe for concurrent use.
type Gate struct {
	deps    Deps
	delayed *prometheus.CounterVec
	open    atomic.Bool         // small writes pass unseen
	waiting [kinds]atomic.Int64 // bytes

	mu struct {
		sync.Mutex
		replicas     map[ids.NodeID]*replica
		smallLimited time.Time // when a node last limited small writes
		writers      [kinds]writers
	}
}

// New returns a gate.
func New(deps Deps) *Gate {
	g := &Gate{deps: deps, delayed: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pontoon_router_write_throttled_seconds_total",
		Help: "Time that writes have waited for the disks of their replicas, by kind: small or bulk.",
	}, []string{"kind"})}
	g.mu.replicas = map[ids.NodeID]*replica{}
	for k, name := range kindNames {
		g.mu.writers[k] = writers{}
		g.delayed.WithLabelValues(name)
	}
	deps.Registerer.MustRegister(g.delayed)
	return g
}

// Clear reports whether a write of some spans need not wait. size is that of the request.
func (g *Gate) Clear(spans []ids.Span, size int) bool { return g.try(spans, size, -1) }

// Charge counts a write that was Clear and is sent.
func (g *Gate) Charge(spans []ids.Span, size int) { g.try(spans, size, waitMax) }

func (g *Gate) try(spans []ids.Span, size int, patience time.Duration) bool {
	k, cost := classify(spans, size)
	return k == small && g.open.Load() || g.reserve(k, spans, cost, patience) == 0
}

// Admit waits until a write may be sent. Its error is ErrOverloaded or that of ctx.
func (g *Gate) Admit(ctx context.Context, spans []ids.Span, size int) error {
	if g.try(spans, size, 0) {
		return nil
	}
	k, cost := classify(spans, size)
	held := int64(waiterBytes + size)
	defer g.waiting[k].Add(-held)
	if g.waiting[k].Add(held)-held > g.deps.Memory.Most(budget.Writes)/waitingShare {
		return ErrOverloaded
	}
	grant := g.deps.Memory.Hold(budget.Writes, budget.Flow{}, held)
	defer grant.Done()
	patience := waitMax
	if k == bulk { // bulk loaders seldom retry, and no limit is zero
		patience = math.MaxInt64
	}
	if deadline, ok := ctx.Deadline(); ok { // a write that times out would waste its turn
		patience = min(patience, max(time.Until(deadline)/2, 0))
	}
	for waited := time.Duration(0); ; waited += askEvery {
		ahead := min(waitMax+waited/seniority, patience-waited)
		switch wait := g.reserve(k, spans, cost, ahead); {
		case wait <= ahead:
			return g.sleep(ctx, k, wait)
		case wait > patience-waited:
			return ErrOverloaded
		}
		if err := g.sleep(ctx, k, askEvery); err != nil {
			return err
		}
	}
}

func (g *Gate) sleep(ctx context.Context, k kind, d time.Duration) error {
	g.delayed.WithLabelValues(kindNames[k]).Add(d.Seconds())
	clock.Sleep(ctx, d)
	return ctx.Err()
}

func classify(spans []ids.Span, size int) (k kind, cost int) {
	if cost = size + keyBytes*len(spans); cost >= bulkBytes.Get() {
		return bulk, cost
	}
	return small, cost
}

// part is the share of a write that goes to one range.
type part struct {
	desc   *ids.Descriptor
	leader ids.NodeID
	cost   int
}

func (g *Gate) split(spans []ids.Span, cost int) (parts []part) {
	for _, s := range spans {
		if i := slices.IndexFunc(parts, func(p part) bool { return p.desc.Span.Contains(s.Start) }); i >= 0 {
			parts[i].cost += cost / len(spans)
		} else if d, leader := g.deps.Route(s.Start); d != nil {
			parts = append(parts, part{d, leader, cost / len(spans)})
		}
	}
	return parts
}

// reserve returns how long a write has to wait. It books the write's turn unless that is longer than patience.
func (g *Gate) reserve(k kind, spans []ids.Span, cost int, patience time.Duration) (wait time.Duration) {
	parts := g.split(spans, cost)
	if len(parts) == 0 {
		return 0
	}
	costs := map[ids.NodeID]int{}
	var nodes []ids.NodeID
	g.mu.Lock()
	now := time.Now()
	for _, p := range parts {
		wait = max(wait, g.delayLocked(now, k, p))
		for _, r := range p.desc.Replicas {
			if costs[r.Node] == 0 {
				nodes = append(nodes, r.Node)
			}
			costs[r.Node] += p.cost
		}
	}
	var polls []func()
	for _, n := range nodes {
		r := g.replicaLocked(n)
		if wait <= patience {
			r.book(now, k, costs[n], wait)
		}
		if report := r.report(now, k); report != nil {
			polls = append(polls, func() { g.poll(n, r, report) })
		}
	}
	if k == small && now.Sub(g.mu.smallLimited) > sampleEvery && !g.open.Swap(true) {
		time.AfterFunc(sampleEvery, func() { g.open.Store(false) })
	}
	g.mu.Unlock()
	for _, poll := range polls {
		poll()
	}
	return wait
}

// delayLocked returns the time until a range's leader and a majority of its voters accept a write.
func (g *Gate) delayLocked(now time.Time, k kind, p part) (wait time.Duration) {
	delays := make([]time.Duration, 0, 8)
	for _, r := range p.desc.Replicas {
		delay := g.replicaLocked(r.Node).queues[k].Delay(now)
		if r.Node == p.leader {
			wait = delay
		}
		if !r.Learner {
			delays = append(delays, delay)
		}
	}
	slices.Sort(delays)
	return max(wait, delays[len(delays)/2])
}
