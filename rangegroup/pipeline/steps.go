package pipeline

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/prefetch"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
)

// Steps of transactions and leases pass through the pipeline like any other request, but packages participant and
// leasestate evaluate them. This file has what they need from the queue, the log and the sequencer.

// forRecords reports whether a step is about lease records, and not about a transaction or the keys of a lease.
func (p *Proposal) forRecords() bool {
	switch p.Op.(type) {
	case *pontoonpb.AttachRequest, *pontoonpb.RevokeHereRequest, *pontoonpb.LeaseKeysRequest, *pontoonpb.TrimLeasesRequest:
		return false
	}
	return p.Kind.Class == request.Lease
}

// evaluateStep evaluates a step. It returns false if the step does not enter a batch, because it has its response
// already or has to wait.
func (pl *Pipeline) evaluateStep(env *eval.Env, state *overlay.State, it *item) (admit bool) {
	p := it.p
	if op, ok := p.Op.(*pontoonpb.LeaseSpansRequest); ok {
		pl.queue.finish(p, pl.records.Review(op), nil)
		return false
	}
	if p.forRecords() {
		var err error
		if it.lease, err = pl.records.Evaluate(p.Op); err != nil {
			pl.queue.finish(p, nil, err)
		}
		return err == nil
	}
	if op, ok := p.Op.(*pontoonpb.QueryRequest); ok && !pl.txns.Decidable(op) {
		pl.queryUndecided(p, op)
		return false
	}
	if it.txn = pl.txns.Evaluate(env, state, p.waitable()); it.txn == nil {
		return false
	}
	it.result, it.fixed, it.extra = it.txn.Result, it.txn.Fixed, it.txn.Extra
	return true
}

// txnSteps appends the participant's steps in a batch to a list.
func (b *batch) txnSteps(list []*participant.Step) []*participant.Step {
	for i := 0; b.steps && i < len(b.items); i++ {
		if s := b.items[i].txn; s != nil {
			list = append(list, s)
		}
	}
	return list
}

// openSteps returns the participant's steps in the batches that are not appended.
func (pl *Pipeline) openSteps() (steps []*participant.Step) {
	for _, b := range pl.batches {
		if !b.appended {
			steps = b.txnSteps(steps)
		}
	}
	return steps
}

// holders returns the volatile locks that the newest batch depends on. That includes those of the open batches ahead of it:
// it is undone with them, and its revisions would then be skipped.
func (pl *Pipeline) holders() (holders []exchange.Holder) {
	for _, s := range pl.openSteps() {
		for _, h := range s.Holders {
			if !slices.Contains(holders, h) {
				holders = append(holders, h)
			}
		}
	}
	return holders
}

// lapse aborts the open attempts that depend on volatile locks, after the sequencer has rejected those of a batch.
func (pl *Pipeline) lapse(b *batch) {
	if !slices.Contains(pl.batches, b) {
		return // it was undone already
	}
	for _, s := range pl.openSteps() {
		s.Lapse()
	}
	pl.flush()
	pl.owner.Turn(0)
}

// capByTxns lowers the resolved revision of a batch that is about to be appended, so that it passes no undecided
// transaction.
func (pl *Pipeline) capByTxns(b *batch, at ids.Revision) ids.Revision {
	if !b.steps && !pl.txns.CapsClaims() {
		return at
	}
	var ahead []*participant.Step
	for _, o := range pl.batches {
		if o == b {
			break // the batches behind it are applied later
		}
		ahead = o.txnSteps(ahead)
	}
	return pl.txns.Cap(at, ahead, b.txnSteps(nil))
}

// confirm calls done after an exchange that begins after this call, which proves the leadership.
func (pl *Pipeline) confirm(done func(Claim, error)) {
	pl.Confirm(&Confirmation{Generation: pl.owner.Descriptor().Generation, Done: done})
}

// acceptSettle takes a Settle, which bypasses the queue.
//
// The leader must know every transaction that can commit at or below the Settle's revision. A claim at that revision
// shows that it does, because no successor had registered by then. The claim may be old or unproven: the reader has
// chosen its revision already, and only needs it to be final.
func (pl *Pipeline) acceptSettle(p *Proposal, op *pontoonpb.SettleRequest) {
	s := pl.txns.AddSettler(p.waitable(), op)
	confirmed := func(_ Claim, err error) {
		if pl.txns.Confirmed(s, err) {
			pl.settle()
		}
	}
	if ids.Revision(op.At) <= pl.txns.Claimed {
		confirmed(Claim{}, nil)
		return
	}
	pl.confirm(confirmed)
}

// settle responds to the Settles that are no longer blocked.
func (pl *Pipeline) settle() {
	if pl.ready && pl.txns.Settle(pl.last) {
		pl.owner.TellCommit(pl.last)
	}
}

// RaiseCommitAfter raises an attempt's commit-after bound to what its anchor reported.
func (pl *Pipeline) RaiseCommitAfter(a ids.Attempt, floor ids.Revision) {
	pl.txns.RaiseCommitAfter(a, floor)
	pl.settle()
}

// queryUndecided handles a Query that may not abort, for an attempt without an outcome. If the attempt is still
// undecided after an exchange, its revision will be greater than that exchange's.
func (pl *Pipeline) queryUndecided(p *Proposal, op *pontoonpb.QueryRequest) {
	pl.confirm(func(c Claim, err error) {
		switch {
		case err != nil:
			pl.queue.finish(p, nil, err)
		case pl.txns.Decidable(op):
			pl.queue.add(p)
			pl.owner.Turn(0)
		default:
			pl.queue.finish(p, pl.txns.Undecided(op, c.Revision), nil)
		}
	})
}

// yield handles a Yield, which bypasses the queue. Somebody waits for the attempt, so its Resolve is not delayed.
func (pl *Pipeline) yield(p *Proposal, op *pontoonpb.YieldRequest) {
	a := wire.AttemptFromProto(op.Attempt)
	queued := pl.fetcher.Prepares(a)
	for _, o := range pl.queue.items {
		if prepare, ok := o.Op.(*pontoonpb.PrepareRequest); ok && wire.AttemptFromProto(prepare.Attempt) == a {
			queued = append(queued, o.waitable())
		}
	}
	pl.txns.Yield(a, queued)
	pl.queueDelayed()
	pl.queue.finish(p, &pontoonpb.YieldReply{}, nil)
}

// rejectPrepares rejects queued Prepares while the range or its leadership moves. A Prepare that waited for the move
// could hold up other requests that the move waits for.
func (pl *Pipeline) rejectPrepares() {
	pl.queue.remove(func(p *Proposal) bool {
		_, prepare := p.Op.(*pontoonpb.PrepareRequest)
		if prepare {
			pl.txns.RejectQueued(p.waitable())
		}
		return prepare
	})
}

// Drain works toward Drained, because the range is about to change. It rejects the Prepares that are queued or wait for
// locks, and hurries the batches that this range has decided.
func (pl *Pipeline) Drain() {
	pl.rejectPrepares()
	pl.txns.RejectWaitingPrepares()
	pl.txns.HurryBatches()
}

// abandonDeletions rejects the Resolves in a batch whose span deletion is incomplete when the term ends. They have to
// be sent to the next leader.
func (pl *Pipeline) abandonDeletions(b *batch) {
	if !b.steps {
		return
	}
	b.items = slices.DeleteFunc(b.items, func(it item) bool {
		if it.txn == nil || !it.txn.Partial() {
			return false
		}
		pl.queue.finish(it.p, nil, pl.owner.NotLeader())
		return true
	})
}

// leaseNames collects the leases that the evaluation of a request relies on. It is reused for each request of a batch.
type leaseNames struct {
	leases *leasestate.Attachments
	deps   *Deps
	p      *Proposal
	named  []int64 // with repetitions
}

// exists is eval.Env.LeaseExists. It assumes that a lease exists unless the request has learned otherwise, so the
// result only counts if the range is registered with every named lease.
func (x *leaseNames) exists(id int64) bool {
	if r := x.p.request; x.deps.Leases == nil || r != nil && r.Absent(id) {
		return false
	}
	if ctx := x.p.Context; ctx != nil && x.leases.Excludes(leaseowner.PinsOf(ctx), id) {
		return false
	}
	x.named = append(x.named, id)
	return true
}

// evaluatePlain evaluates a client's single-range request. It returns false if that has to wait for leases or
// the disk.
func (pl *Pipeline) evaluatePlain(env *eval.Env, names *leaseNames, it *item) (admit bool) {
	names.p, names.named = it.p, names.named[:0]
	it.result, it.err = pl.evaluateOne(env, it.p)
	if it.err == prefetch.ErrCold {
		return false
	}
	if len(names.named) == 0 || it.err == eval.ErrUndecided {
		return true
	}
	slices.Sort(names.named)
	missing, keys := pl.leases.SetIncarnations(it.result.Writes, names.named)
	if len(missing) > 0 {
		pl.txns.AwaitLeases(it.p.waitable(), missing, keys)
	}
	return len(missing) == 0
}

// LeaseRecords returns the leader's lease records. Only the replica's worker may use them.
func (pl *Pipeline) LeaseRecords() *leasestate.Records { return pl.records }

// tickLeases runs the timers of the range's leases. They start only when the leader is registered with the
// sequencer, so a leader that has leases registers without waiting for a request.
func (pl *Pipeline) tickLeases() {
	if pl.records.Len() == 0 {
		return
	}
	if pl.records.AwaitsTimers() {
		// Handovers skip the queue, which is not evaluated during a leader transfer or a range change.
		pl.queue.remove(func(p *Proposal) bool {
			op, ok := p.Op.(*pontoonpb.LeaseTimersRequest)
			if ok {
				pl.records.ReceiveTimers(op)
				pl.queue.finish(p, &pontoonpb.LeaseTimersReply{}, nil)
			}
			return ok
		})
	}
	if !pl.registered {
		pl.leaseProbe.start(pl)
		return
	}
	if pl.leaseProbe.finish(pl.owner.Applied()) {
		pl.records.Confirm()
	}
	if pl.records.Tick(); pl.records.NeedsProbe() {
		pl.leaseProbe.start(pl)
	}
}
