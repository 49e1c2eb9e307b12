package pipeline

import (
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/prefetch"
	"github.com/pontoon-kv/pontoon/storage"
)

// New returns the pipeline of a leader that has just been elected. last is the end of its log.
func New(d *Deps, o Owner, id ids.RangeID, term, last uint64) *Pipeline {
	// The term's first entry is sent to the followers after this call, so its commit proves leadership for every
	// sequencer epoch that is known now.
	return newPipeline(d, o, id, term, last, d.Sequencer.Known())
}

func newPipeline(d *Deps, o Owner, id ids.RangeID, term, last, proven uint64) *Pipeline {
	pl := &Pipeline{
		deps: d, owner: o, id: id, term: term, last: last, proven: proven,
		window: pace.Window{Meter: d.Pace, Wake: func() { o.Turn(0) }},
	}
	pl.unproven.pl = pl
	pl.queue = queue{deps: d, owner: o, fetcher: &pl.fetcher}
	pl.worker = worker{Owner: o}
	pl.fetcher.pl = pl
	pl.fetcher.table = prefetch.Table{Engine: d.Engine, Disk: d.Disk, Memory: d.Memory, Range: id}
	shared := &leasestate.Deps{Queue: &pl.queue, Worker: &pl.worker, Clock: nodeClock{d}, Service: leaseService{d}}
	pl.records = leasestate.NewRecords(shared, id, term)
	pl.leases = leasestate.NewAttachments(shared.Service, pl.overlay.Attachments)
	pl.leaseWaits = leasestate.NewWaits(shared, pl.leases, d.Metrics.leaseWaits, d.Metrics.txns.Rejected)
	pl.txns = participant.New(id, participant.Deps{
		Deps: shared, Node: node{d}, Leases: pl.leases, LeaseWaits: pl.leaseWaits, Metrics: &d.Metrics.txns, Deletions: &d.deletions,
		Reads: &pl.fetcher,
	})
	return pl
}

// Load reads the range's transactions and leases. The replica calls it when an entry of the leader's own term is
// applied: then everything that earlier leaders may have acknowledged is applied, too.
func (pl *Pipeline) Load() error {
	if pl.ready {
		return nil
	}
	view := pl.deps.Engine.View()
	defer view.Close()
	if err := pl.txns.Load(view); err != nil {
		return err
	}
	if err := pl.leases.Load(view, pl.owner.Descriptor()); err != nil {
		return err
	}
	if err := pl.records.Load(view, pl.owner.Descriptor()); err != nil {
		return err
	}
	pl.ready = true
	return nil
}

// Ready reports whether Load has succeeded.
func (pl *Pipeline) Ready() bool { return pl.ready }

// Renew returns the next pipeline of the same term, after a split or a merge. This one must be stopped.
func (pl *Pipeline) Renew() (*Pipeline, error) {
	next := newPipeline(pl.deps, pl.owner, pl.id, pl.term, pl.last, pl.proven)
	next.registered = pl.registered
	next.lastRev = pl.lastRev
	next.logged = pl.logged
	if !pl.ready {
		return next, nil // entries of earlier leaders are still to be applied
	}
	err := next.Load()
	next.records.Keep(pl.records.Timers())
	return next, err
}

// Submit takes a request. Settles, Yields, and some Queries, Resolves and Forgets bypass the queue.
func (pl *Pipeline) Submit(p *Proposal) {
	switch op := p.Op.(type) {
	case *pontoonpb.SettleRequest:
		pl.acceptSettle(p, op)
	case *pontoonpb.YieldRequest:
		pl.yield(p, op)
	case *pontoonpb.ResolveRequest:
		if pl.txns.ReleasesLogged(op) {
			pl.cleanup.resolveAt = pl.deps.Now()
		}
		if !pl.delay(p) {
			pl.queue.add(p)
		}
	case *pontoonpb.ForgetRequest:
		if !pl.deferForget(p, op) && !pl.delay(p) {
			pl.queue.add(p)
		}
	case *pontoonpb.QueryRequest:
		if pl.txns.Decidable(op) {
			pl.queue.add(p)
		} else {
			pl.queryUndecided(p, op)
		}
	default:
		pl.fetcher.submit(p)
	}
}

// Confirm takes a request for a claim.
func (pl *Pipeline) Confirm(c *Confirmation) { pl.confirms = append(pl.confirms, c) }

// Register queues an exchange with the sequencer, unless one has succeeded in this term, is queued, or awaits its
// proof. An exchange that is still unanswered does not prevent another.
func (pl *Pipeline) Register() {
	// A local sequencer responds at once. Without the last condition, each response that waits for its proof would
	// cause another exchange.
	if !pl.registered && len(pl.confirms) == 0 && pl.unproven.empty() {
		pl.confirm(func(Claim, error) {})
	}
}

// Appended reports an entry that the replica has appended itself, at index.
func (pl *Pipeline) Appended(index uint64) { pl.last = max(pl.last, index) }

// Last returns the greatest index that this leader appended, or inherited.
func (pl *Pipeline) Last() uint64 { return pl.last }

// Applied forgets the requests whose entries are applied, up to index. deleted are the spans that these
// entries have deleted, in their order.
func (pl *Pipeline) Applied(index uint64, deleted []storage.SpanDeleted) {
	pl.forgetApplied(index, deleted)
	if invariants.Enabled {
		invariants.Must(checkPipeline(pl))
	}
}

// Gather returns how many new requests must arrive before it is worth scheduling the worker. 0 means any.
func (pl *Pipeline) Gather() int {
	urgent := pl.urgent()
	missing := pl.gather.missing(pl)
	switch {
	case !pl.ready, pl.deps.Disk.Cold(): // cold reads should overlap the batches in flight
		return 0
	case missing > 0:
		return missing
	case pl.queue.len() == 0 && pl.deps.Pace.Interval() > 0:
		return 0 // the first request starts a batch, or sets the window's timer
	case len(pl.batches) >= batchesMax:
		return math.MaxInt
	case urgent > 0:
		return max(0, pl.deps.BatchMin[urgent]-pl.queue.len())
	}
	return 0
}

// Busy reports whether a batch is in flight.
func (pl *Pipeline) Busy() bool { return len(pl.batches) > 0 }

// Waiting reports whether any request is waiting that an applied entry could unblock.
func (pl *Pipeline) Waiting() bool {
	return pl.queue.len() > 0 || len(pl.confirms) > 0 || !pl.txns.Quiet()
}

// Drained reports whether the range may give keys away: no transaction holds locks, everything that was
// appended is applied, and no older leader can serve any more.
func (pl *Pipeline) Drained() bool {
	return pl.txns.Unlocked() && len(pl.batches) == 0 && pl.registered && pl.owner.Applied() == pl.last
}

// Idle reports whether nothing is queued or in flight.
func (pl *Pipeline) Idle() bool {
	return pl.MaySleep() && len(pl.confirms) == 0 && pl.unproven.empty() && pl.proving == ""
}

// MaySleep reports whether at most claims and proofs are in flight. They need no Raft message, or wake the group
// themselves, and each schedules the worker when it can continue.
func (pl *Pipeline) MaySleep() bool {
	hasRequests := pl.queue.len() > 0 || pl.Busy() || pl.fetcher.carriers.Len() > 0
	if hasRequests || pl.txns.HasSettlers() {
		return false
	}
	txnsAtRest := pl.txns.Quiet() || pl.txns.Dormant(pl.deps.Now())
	mustRegister := !pl.registered && pl.records.Len() > 0 // lease timers start only then
	return txnsAtRest && pl.leaseWaits.Quiet() && !mustRegister
}

// InDoubt is an appended batch whose leader lost its term before it learned of the commit. The batch took effect if
// and only if the entry that is committed at its index has its term.
type InDoubt struct {
	Term, Index uint64
	Since       time.Time

	pl    *Pipeline
	batch *batch
}

// Answer responds to the batch's requests, after its entry was committed.
func (d *InDoubt) Answer() { d.pl.answer(d.batch) }

// Fail fails the batch's requests.
func (d *InDoubt) Fail(err error) { d.pl.reject(d.batch, err) }

// Stop ends the pipeline. It returns the batches that are in doubt. All other requests fail with why.
func (pl *Pipeline) Stop(why error) (inDoubt []*InDoubt) {
	pl.worker.stopped = true
	pl.records.Stop()
	pl.window.Stop()
	for _, b := range pl.batches {
		pl.abandonDeletions(b)
		if b.responded { // its entry has committed, but could not be applied
			continue
		}
		if b.appended && b.entry {
			inDoubt = append(inDoubt, &InDoubt{Term: pl.term, Index: b.index, Since: pl.deps.Now(), pl: pl, batch: b})
			continue
		}
		pl.reject(b, why)
	}
	pl.queueDelayed()
	for _, p := range pl.queue.items {
		pl.queue.finish(p, nil, why)
	}
	pl.fetcher.stop(why)
	pl.txns.Stop(why)
	pl.unproven.abandon(why)
	for _, c := range pl.confirms {
		c.Done(Claim{}, why)
	}
	return inDoubt
}

// reject fails all requests of a batch.
func (pl *Pipeline) reject(b *batch, why error) {
	for i := range b.items {
		pl.queue.finish(b.items[i].p, nil, why)
	}
}

// LeasedBytes estimates the size of the range's index of leased keys.
func (pl *Pipeline) LeasedBytes() int64 { return pl.leases.Bytes() }
