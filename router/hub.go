package router

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"google.golang.org/protobuf/proto"
)

// Transactions share a batch only at the same coordinator, while batches of different coordinators wait for and abort
// one another. So under load or contention, all nodes forward to one of them, the hub. It is the sequencer's node: all
// nodes know it, and every commit needs it anyway, so a transaction depends on no further node. Any node can
// coordinate any transaction, so disagreement only costs throughput.
//
// Transactions on two keys lose this much of their rate if one rule is switched off:
//
//	the hub itself           67%  skewed keys, six nodes, 300 callers
//	slow start (hubRoom)     15%  random keys, nine nodes at 12% of a core, a burst of 1,500 callers
//	slow start and shedding  46%  the same
//	the conflict rate        67%  skewed keys, simulated round trips of 10 ms, 120 callers
//	following (usesHub)      61%  the same
//	avoiding a distant hub   32%  random keys, a simulated hub in another region, 20 callers

// coordinator is where a transaction is sent.
type coordinator uint8

const (
	atAnchor coordinator = iota // the anchor's leader, which needs the fewest round trips
	atHub
	atClient // this node
)

var (
	// txnsCrowd is the number of scattered transactions in progress from which a node can form batches by itself.
	// The hub has those of all nodes, so two are enough to go there.
	txnsCrowd = threshold.New("router.txnsCrowd", 8, 1)
	// hubBytes is the memory of forwarded requests from which a saturated hub has enough of them for several
	// coordinators: about 170 small transactions. With hubFull times as much, its batches cannot grow any more.
	hubBytes = threshold.New("router.hubBytes", 3<<20, forwardedBytes/hubFull)
)

const (
	hubFull = 8
	// txnsRemembered is for how many transactions a node remembers load and conflicts. Those in progress do not show
	// them, because the clients of a batch all return at once.
	txnsRemembered = 256
	// contendedShare is the share of conflicting transactions from which nearly every batch has one.
	contendedShare = 0.01
	// shedRounds is how many transactions each client sends before its node tries a busy hub again.
	shedRounds = 64
)

// txnRouter chooses the coordinators for the transactions of this node's clients. A transaction is scattered if its
// ranges have different leaders.
type txnRouter struct {
	client  *Client
	serving atomic.Int64  // the memory of the requests that this node coordinates for others
	seq     atomic.Uint64 // counts transactions; the …Until fields refer to it

	mu                      sync.Mutex     // guards the rest, which is about scattered transactions
	n                       int            // in progress
	writers                 map[string]int // how many of them write each key
	conflicts               float64        // moving average of the share that use a key which another one writes
	crowdedUntil, shedUntil uint64
	// hubRoom is how many more than txnsCrowd may be at the hub. It doubles with each round, like TCP's slow start. Only a
	// response says that the hub is busy, and by then a burst of all nodes would have queued there.
	hubRoom, atHub int
}

// execute runs a transaction at its coordinator. If that declines, the anchor's leader is next, and then this node.
func (o *txnRouter) execute(ctx context.Context, m *Mutation, spans eval.Spans) (proto.Message, error) {
	c, where, seq := o.client, atAnchor, o.seq.Add(1)
	routes, scattered := o.routes(make([]*Route, 0, 16), spans)
	follows := slices.ContainsFunc(routes, func(r *Route) bool { return r.usesHub(seq) })
	switch {
	case slices.ContainsFunc(routes, func(r *Route) bool { return c.breakers.Of(r.desc).State() >= breaker.Open }):
		where = atClient // it has to wait, and must not count as load or contention meanwhile
	case slices.ContainsFunc(spans.Writes, func(s ids.Span) bool { return !s.Single() }): // it is never batched
	case scattered:
		where = o.enter(spans, seq, c.Pace().Interval() > 0, follows)
		defer o.leave(spans, where)
		for i := 0; where == atHub && i < len(routes); i++ {
			routes[i].sentToHub(seq)
		}
	case follows:
		where = atHub // its leader would compete with the hub for locks
	}
	resp := m.response()
	if hub := c.sequencer.SequencerNode(); where == atHub && hub == c.self {
		o.hubResponded(o.spare())
	} else if where == atHub {
		toHub := func() (*Route, ids.NodeID) { return nil, hub }
		var envelope pontoonpb.RangeReply
		if done, err := c.forward(ctx, toHub, m.Kind, m.Op, resp, &envelope); done {
			if err == nil {
				o.hubResponded(envelope.Spare)
			}
			return resp, err
		}
		where = atAnchor
	}
	if where == atAnchor {
		if done, err := c.Forward(ctx, spans.Anchor, m.Kind, m.Op, resp); done {
			return resp, err
		}
	}
	return m.Txner.Execute(ctx, m.Op, spans)
}

// sentToHub records that a transaction on the range went to the hub. Transactions may call it out of order.
func (r *Route) sentToHub(seq uint64) { raise(&r.hubUntil, int64(seq+txnsRemembered)) }

// usesHub reports whether a transaction on the range follows a recent one to the hub.
func (r *Route) usesHub(seq uint64) bool { return int64(seq) < r.hubUntil.Load() }

// routes appends the cached routes of a transaction's keys. Unknown leaders count as different ones.
func (o *txnRouter) routes(into []*Route, spans eval.Spans) (_ []*Route, scattered bool) {
	_, anchor := o.client.Leader(spans.Anchor)
	for _, list := range [][]ids.Span{spans.Writes, spans.Reads} {
		for _, s := range list {
			r := o.client.cache.lookup(s.Start)
			if r != nil {
				into = append(into, r)
			}
			scattered = scattered || r == nil || o.client.leaders.of(r, 0) != anchor
		}
	}
	return into, scattered
}

// enter adds a scattered transaction and chooses its coordinator. distant means that a hop costs more than batching
// saves. Contention then counts only if it concerns this transaction: it conflicts, or follows others on its ranges to
// the hub.
func (o *txnRouter) enter(spans eval.Spans, seq uint64, distant, follows bool) coordinator {
	o.mu.Lock()
	defer o.mu.Unlock()
	written := func(s ids.Span) bool { return o.writers[string(s.Start)] > 0 }
	o.conflicts -= o.conflicts / txnsRemembered
	conflicts := slices.ContainsFunc(spans.Writes, written) || slices.ContainsFunc(spans.Reads, written)
	if conflicts {
		o.conflicts += 1.0 / txnsRemembered
	}
	for _, s := range spans.Writes {
		o.writers[string(s.Start)]++
	}
	if o.n++; o.n >= txnsCrowd.Get() || o.n > 1 && !distant {
		o.crowdedUntil = max(o.crowdedUntil, seq+txnsRemembered) // transactions may enter out of order
	}
	switch {
	case o.conflicts >= contendedShare && (!distant || conflicts || follows):
	case seq >= o.crowdedUntil:
		return atAnchor
	case seq < o.shedUntil || distant || o.atHub >= txnsCrowd.Get()+o.hubRoom:
		return atClient
	}
	o.atHub++
	return atHub
}

// leave is the inverse of enter.
func (o *txnRouter) leave(spans eval.Spans, where coordinator) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.n--; where == atHub {
		o.atHub--
	}
	for _, s := range spans.Writes {
		if n := o.writers[string(s.Start)]; n > 1 {
			o.writers[string(s.Start)] = n - 1
		} else {
			delete(o.writers, string(s.Start))
		}
	}
}

// hubResponded admits one more transaction to a hub with spare capacity. Otherwise it keeps uncontended ones away for a
// while.
func (o *txnRouter) hubResponded(spare bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !spare {
		o.hubRoom, o.shedUntil = 0, max(o.shedUntil, o.seq.Load()+uint64(shedRounds*o.n))
	} else if o.hubRoom < o.n {
		o.hubRoom++
	}
}

// spare reports whether this node, as the hub, should also get uncontended transactions.
func (o *txnRouter) spare() bool {
	limit := int64(hubBytes.Get())
	if o.client.Pace().Linger() == 0 {
		limit *= hubFull
	}
	return o.serving.Load() < limit
}
