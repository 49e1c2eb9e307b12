package txn

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// This file chooses how a transaction runs: which node coordinates it (dispatcher.choose), and whether it may share an attempt
// there (transaction.mayBatch).
//
// Transactions share a batch only at the same coordinator, and conflicts between coordinators cost far more than those within a
// batch. So under load or contention, all nodes forward to one of them, the hub. It is the sequencer's node: all nodes know it,
// and every commit needs it anyway, so a transaction depends on no further node. Any node can coordinate any transaction, so
// disagreement only costs throughput.
//
// Transactions on two keys lose this much of their rate if one rule is switched off:
//
//	the hub itself           67%  skewed keys, six nodes, 300 callers
//	slow start (hubRoom)     15%  random keys, nine nodes at 12% of a core, a burst of 1,500 callers
//	slow start and shedding  46%  the same
//	the conflict rate        67%  skewed keys, simulated round trips of 10 ms, 120 callers
//	following (followUntil)  61%  the same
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
	txnsCrowd = threshold.New("txn.txnsCrowd", 8, 1)
	// hubBytes is the memory of forwarded requests from which a saturated hub has enough of them for several
	// coordinators: about 170 small transactions. With hubFull times as much, its batches cannot grow any more.
	hubBytes = threshold.New("txn.hubBytes", 3<<20, 2<<10)
	// contendedPercent is the share of a node's transactions that conflict with its others, from which all go to the hub. Those
	// of the whole cluster then conflict several times as often, so that batches could no longer skip the locks.
	contendedPercent = threshold.New("txn.contendedPercent", 1, 1)
)

const (
	hubFull = 8
	// txnsRemembered is for how many transactions a node remembers load and conflicts. Those in progress do not show
	// them, because the clients of a batch all return at once.
	txnsRemembered = 256
	// shedRounds is how many transactions each client sends before its node tries a busy hub again.
	shedRounds = 64
)

// dispatcher sends the transactions of this node's clients to their coordinators. A transaction is scattered if its ranges
// have different leaders.
type dispatcher struct {
	self      ids.NodeID
	forwarder Forwarder
	breakers  *breaker.Set
	pace      *pace.Meter
	local     executor // coordinates a transaction on this node

	mu  sync.Mutex // guards the rest
	seq uint64     // counts the transactions; each …Until is a value of it
	// followUntil has the ranges of the scattered transactions that have recently gone to the hub. Other transactions on them
	// follow, because their leaders would compete with the hub for locks.
	followUntil map[ids.RangeID]uint64

	// These fields count only scattered transactions, from enterLocked until leave.
	inProgress int
	atHub      int            // at most inProgress
	writers    map[string]int // how many write each key; never 0

	conflicts    float64 // moving average of the share that use a key which another one writes
	crowdedUntil uint64  // extended whenever enough are in progress to form a batch
	shedUntil    uint64  // extended whenever the hub responds that it is busy
	// hubRoom is how many more than txnsCrowd may be at the hub. It doubles with each round, like TCP's slow start. Only a
	// response says that the hub is busy, and by then a burst of all nodes would have queued there.
	hubRoom int
}

type executor func(context.Context, proto.Message, eval.Spans) (proto.Message, error)

func newDispatcher(cfg *Config, meter *pace.Meter, local executor) *dispatcher {
	return &dispatcher{
		self: cfg.Node, forwarder: cfg.Forwarder, breakers: cfg.Breakers, pace: meter, local: local,
		followUntil: map[ids.RangeID]uint64{}, writers: map[string]int{},
	}
}

// execute runs a transaction at its coordinator. If the hub declines, the anchor's leader is next, and then this node.
func (d *dispatcher) execute(ctx context.Context, op proto.Message, spans eval.Spans) (proto.Message, error) {
	where, entered := d.choose(spans)
	if entered {
		defer d.leave(spans, where)
	}
	if where == atHub && d.forwarder.Hub() == d.self {
		d.hubResponded(d.spare())
		where = atClient
	}
	if where == atHub {
		resp, spare, done, err := d.forwarder.ForwardToHub(ctx, op)
		if done && err == nil {
			d.hubResponded(spare)
		}
		if done {
			return resp, err
		}
		where = atAnchor
	}
	if where == atAnchor {
		if resp, done, err := d.forwarder.ForwardToLeader(ctx, spans.Anchor, op); done {
			return resp, err
		}
	}
	return d.local(ctx, op, spans)
}

// choose returns the coordinator of a transaction. If entered is set, the caller must call leave when it has ended.
func (d *dispatcher) choose(spans eval.Spans) (where coordinator, entered bool) {
	ranges, scattered := d.locate(make([]*ids.Descriptor, 0, 16), spans)
	stuck := slices.ContainsFunc(ranges, func(r *ids.Descriptor) bool { return d.breakers.Of(r).State() >= breaker.Open })

	d.mu.Lock()
	defer d.mu.Unlock()
	d.seq++
	if d.seq%txnsRemembered == 0 {
		maps.DeleteFunc(d.followUntil, func(_ ids.RangeID, until uint64) bool { return until <= d.seq })
	}
	follows := slices.ContainsFunc(ranges, func(r *ids.Descriptor) bool { return d.seq < d.followUntil[r.ID] })
	switch {
	case stuck:
		return atClient, false // it has to wait, and must not count as load or contention meanwhile
	case hasWideSpan(spans.Writes):
		return atAnchor, false // see mayBatch
	case !scattered && follows:
		return atHub, false
	case !scattered:
		return atAnchor, false
	}
	conflicts := d.enterLocked(spans)
	where = d.chooseScatteredLocked(conflicts || follows)
	if where == atHub {
		d.atHub++
		for _, r := range ranges {
			d.followUntil[r.ID] = d.seq + txnsRemembered
		}
	}
	return where, true
}

// locate appends the cached ranges of a transaction's keys. An unknown range counts as having a leader of its own.
func (d *dispatcher) locate(ranges []*ids.Descriptor, spans eval.Spans) (_ []*ids.Descriptor, scattered bool) {
	_, anchorLeader := d.forwarder.ProbableLeader(spans.Anchor)
	for _, list := range [][]ids.Span{spans.Writes, spans.Reads} {
		for _, s := range list {
			r, leader := d.forwarder.ProbableLeader(s.Start)
			if r != nil {
				ranges = append(ranges, r)
			}
			if r == nil || leader != anchorLeader {
				scattered = true
			}
		}
	}
	return ranges, scattered
}

// distant reports whether a hop to the hub costs more than batching saves.
func (d *dispatcher) distant() bool { return d.pace.Interval() > 0 }

// enterLocked adds a scattered transaction, and reports whether it uses a key that another one writes.
func (d *dispatcher) enterLocked(spans eval.Spans) (conflicts bool) {
	written := func(s ids.Span) bool { return d.writers[string(s.Start)] > 0 }
	conflicts = slices.ContainsFunc(spans.Writes, written) || slices.ContainsFunc(spans.Reads, written)
	d.conflicts -= d.conflicts / txnsRemembered
	if conflicts {
		d.conflicts += 1.0 / txnsRemembered
	}
	for _, s := range spans.Writes {
		d.writers[string(s.Start)]++
	}
	d.inProgress++
	if d.inProgress >= txnsCrowd.Get() || d.inProgress > 1 && !d.distant() {
		d.crowdedUntil = d.seq + txnsRemembered
	}
	return conflicts
}

// chooseScatteredLocked returns the coordinator of a scattered transaction. involved means that it conflicts, or follows others
// on its ranges to the hub. On a slow network, only then does contention send it there.
func (d *dispatcher) chooseScatteredLocked(involved bool) coordinator {
	distant := d.distant()
	contended := 100*d.conflicts >= float64(contendedPercent.Get()) && (involved || !distant)
	crowded := d.seq < d.crowdedUntil
	hubBusy := d.seq < d.shedUntil || d.atHub >= txnsCrowd.Get()+d.hubRoom
	switch {
	case contended:
		return atHub
	case !crowded:
		return atAnchor
	case hubBusy || distant:
		return atClient
	}
	return atHub
}

// leave removes a scattered transaction.
func (d *dispatcher) leave(spans eval.Spans, where coordinator) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.inProgress--
	if where == atHub {
		d.atHub--
	}
	for _, s := range spans.Writes {
		if n := d.writers[string(s.Start)]; n > 1 {
			d.writers[string(s.Start)] = n - 1
		} else {
			delete(d.writers, string(s.Start))
		}
	}
	if invariants.Enabled {
		invariants.Must(d.checkLocked())
	}
}

// checkLocked verifies that leave has undone what choose did.
func (d *dispatcher) checkLocked() error {
	if d.atHub < 0 || d.atHub > d.inProgress || d.inProgress == 0 && len(d.writers) > 0 {
		return fmt.Errorf("%d scattered transactions write %d keys, and %d are at the hub", d.inProgress, len(d.writers), d.atHub)
	}
	return nil
}

// hubResponded admits one more transaction to a hub with spare capacity. Otherwise it keeps uncontended ones away for a
// while.
func (d *dispatcher) hubResponded(spare bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !spare {
		d.hubRoom = 0
		d.shedUntil = max(d.shedUntil, d.seq+uint64(shedRounds*d.inProgress))
	} else if d.hubRoom < d.inProgress {
		d.hubRoom++
	}
}

// HasSpareCapacity reports whether this node, as the hub, should also get uncontended transactions.
func (s *Service) HasSpareCapacity() bool { return s.dispatcher.spare() }

func (d *dispatcher) spare() bool {
	limit := int64(hubBytes.Get())
	if d.pace.Linger() == 0 {
		limit *= hubFull
	}
	return d.forwarder.ForwardedBytes() < limit
}

// mayBatch reports whether a transaction may share an attempt. It may not if it could make a batch large or slow.
func (t *transaction) mayBatch(weight int) bool {
	p := &t.plan
	if _, isTxn := t.op.(*pb.TxnRequest); !isTxn || len(p.Writes) == 0 || p.Named {
		return false
	}
	if hasWideSpan(p.Writes) || weight > memberWeightMax {
		return false
	}
	leaseInDoubt := func(a eval.Attachment) bool { return t.s.net.MayBeLeaderless(ids.LeaseKey(a.Lease)) }
	if slices.ContainsFunc(t.attachments, leaseInDoubt) || rangeOf(t.ranges, t.anchor) == nil {
		return false
	}
	crosses := func(s ids.Span) bool {
		d := rangeOf(t.ranges, s.Start)
		return d == nil || !d.Span.Covers(s)
	}
	return !slices.ContainsFunc(p.Writes, crosses) && !slices.ContainsFunc(p.Reads, crosses)
}

// hasWideSpan reports whether a span has more than one key.
func hasWideSpan(spans []ids.Span) bool {
	return slices.ContainsFunc(spans, func(s ids.Span) bool { return !s.Single() })
}
