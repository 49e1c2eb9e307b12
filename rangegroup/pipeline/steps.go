package pipeline

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The steps of transactions over several ranges pass the pipeline like any other request. So each step sees
// the effects of those ahead of it. A step changes the leader's tables when it is evaluated. If its batch is
// flushed, the change is undone.

// step is what a request in the pipeline does besides writing versions.
type step struct {
	reply proto.Message
	// entry: it has to be in the log, if only to prove that this leader led. confirm: its answer needs an
	// exchange that began after its evaluation.
	entry, confirm bool
	prepares       *preparedTxn
	ends           *preparedTxn
	decides        *outcome // the outcome that it creates
	tells          *outcome // the outcome that it answers with
	forgets        *outcome
	commitAfter    ids.Revision // a Commit's commit-after bound: its revision has to be greater
	deletes        []storage.SpanDelete
	asked          ids.Span     // a Query's: the span whose effects it wants
	spanDeletions  *preparedTxn // the transaction whose spans it deletes a part of, which does not end it yet

	named *storage.SpanDeleted // what its writes delete, as a part of a large revocation

	attaches *registration // of a lease
	question *question     // the question that attaches answers
	drops    []*registration
	record   *recordChange   // of a lease
	records  []*recordChange // of a batch of lease requests
	renews   []*leaseRecord  // the leases whose time to live its answer reports
}

// size is what a step adds to its entry beyond its request and its writes. The range itself finds the keys
// that a revocation locks, and the spans of a lease whose record is deleted.
func (s *step) size() (n int) {
	if h := s.prepares; h != nil && h.record.Revoke != nil {
		n += proto.Size(h.record)
	}
	if c := s.record; c != nil && c.drops {
		for _, span := range c.rec.spans {
			n += len(span.Start) + 32
		}
	}
	return n
}

// evaluateStep evaluates a step. If admit is false, the step does not enter a batch: it is answered already,
// or it waits.
func (pl *Pipeline) evaluateStep(env *eval.Env, p *Proposal) (it item, admit bool) {
	t := pl.transactions()
	it = item{p: p}
	switch op := p.Op.(type) {
	case *pontoonpb.PrepareRequest:
		return pl.evaluatePrepare(t, env, p, op)
	case *pontoonpb.CommitRequest:
		pl.evaluateCommit(t, env, &it, op)
	case *pontoonpb.FinishRequest:
		pl.evaluateFinish(t, &it, op)
	case *pontoonpb.ResolveRequest:
		if !pl.evaluateResolve(t, env, &it, op) {
			return it, false
		}
	case *pontoonpb.QueryRequest:
		return it, pl.evaluateQuery(t, &it, op)
	case *pontoonpb.ForgetRequest:
		it.step = &step{reply: &pontoonpb.ForgetReply{}}
		if o := t.outcomes[wire.AttemptFromProto(op.Attempt)]; o != nil {
			it.step.forgets, it.step.entry = o, true
		}
	case *pontoonpb.AttachRequest:
		if !pl.evaluateAttach(&it, op) {
			return it, false
		}
	case *pontoonpb.RevokeHereRequest:
		if !pl.evaluateRevokeHere(t, env, &it, op) {
			return it, false
		}
	case *pontoonpb.LeaseKeysRequest:
		if !pl.evaluateLeaseKeys(t, &it, op) {
			return it, false
		}
	default:
		if p.Kind.Class != request.Lease {
			pl.finish(p, nil, fmt.Errorf("range %d: a step of unknown type %T", pl.id, p.Op))
			return it, false
		}
		if !pl.evaluateRecord(&it) {
			return it, false
		}
	}
	pl.do(it.step)
	return it, true
}

// do applies a step to the leader's tables.
func (pl *Pipeline) do(s *step) {
	pl.transactions().do(s)
	pl.doLease(s)
}

// undo is the inverse of do. Steps are undone in the opposite order.
func (pl *Pipeline) undo(s *step) {
	pl.undoLease(s)
	pl.txns.undo(s)
}

// do applies a step to the table.
func (t *txnTable) do(s *step) {
	switch {
	case s.prepares != nil:
		t.hold(s.prepares)
	case s.ends != nil && len(s.deletes) > 0:
		// The overlay cannot show deleted spans, so the locks stay until the deletion is applied.
		s.ends.cleanup = true
	case s.ends != nil:
		t.release(s.ends)
	}
	if s.decides != nil {
		t.outcomes[s.decides.attempt] = s.decides
	}
	if s.forgets != nil {
		delete(t.outcomes, s.forgets.attempt)
	}
}

// undo is the inverse of do. Steps are undone in the opposite order.
func (t *txnTable) undo(s *step) {
	if s.forgets != nil {
		t.outcomes[s.forgets.attempt] = s.forgets
	}
	if s.decides != nil {
		delete(t.outcomes, s.decides.attempt)
	}
	switch {
	case s.prepares != nil:
		t.release(s.prepares)
	case s.ends != nil && len(s.deletes) > 0:
		s.ends.cleanup = false
	case s.ends != nil:
		t.hold(s.ends)
	}
}

func (pl *Pipeline) evaluatePrepare(
	t *txnTable, env *eval.Env, p *Proposal, op *pontoonpb.PrepareRequest,
) (it item, admit bool) {
	a := wire.AttemptFromProto(op.Attempt)
	refuse := func(reason string) (item, bool) {
		pl.deps.Metrics.refused.Inc()
		t.locks.freed = true // younger waiters may have waited for it
		pl.finish(p, &pontoonpb.PrepareReply{Refused: true, Reason: reason}, nil)
		return item{}, false
	}
	if len(op.Locks) == 0 && op.Revoke == nil || a == (ids.Attempt{}) {
		pl.finish(p, nil, status.Error(codes.InvalidArgument, "pontoon: a Prepare without locks or attempt"))
		return item{}, false
	}
	if t.outcomes[a] != nil {
		return refuse("it is decided")
	}
	h := t.prepared[a]
	if h != nil && h.cleanup || h == nil && t.unsettled[a] != nil {
		return refuse("it is decided")
	}
	if h != nil && !h.covers(op) {
		return refuse("it has locks of what was another range") // since then, two ranges have merged
	}
	if h == nil {
		if unmet, err := pl.unmet(env, op); err != nil || unmet {
			pl.deps.Metrics.unmet.Inc()
			t.locks.freed = true // younger waiters may have waited for it
			pl.finish(p, &pontoonpb.PrepareReply{Refused: true, Unmet: true, Reason: "it compares in vain"}, err)
			return item{}, false
		}
	}
	part, ok := pl.evaluateLeasePart(p, op, h)
	if !ok {
		return item{}, false
	}
	if h == nil && pl.prepareWaits(t, p, op, &part) {
		return item{}, false
	}
	seen, err := observe(env.State.(*pipelineState), op)
	if err != nil {
		t.locks.freed = true
		pl.finish(p, nil, err)
		return item{}, false
	}
	it = item{p: p, step: &step{}}
	// env.Current may be older than the newest claim. The commit-after bound must not be, because a reader at
	// that claim does not wait for this transaction.
	current := int64(max(env.Current, pl.deps.Sequencer.Current()))
	if h == nil {
		h = newHeld(&pontoonpb.PreparedRecord{
			Attempt: op.Attempt, Age: op.Age, Anchor: op.Anchor, Participants: op.Participants,
			Locks: part.with(op.Locks), Token: newToken(), Floor: current,
			Revoke: op.Revoke, RevokeSpan: op.RevokeSpan,
		}, pl.deps.Now())
		h.only = revokedKeys(pl, op.Revoke)
		it.step.prepares, it.step.entry = h, true
		pl.deps.Metrics.prepared.Inc()
	}
	it.step.reply = &pontoonpb.PrepareReply{
		Token: h.record.Token, Floor: h.record.Floor, Observations: seen, Current: current, Waited: p.waiter != nil,
		NoLease: part.absent, Revoked: part.revoked, Full: fullWithin(env.Full, op.Locks),
	}
	pl.do(it.step)
	return it, true
}

// fullWithin returns the prefixes whose quota is used up and in which a transaction may write. Its
// coordinator refuses what has no space there.
func fullWithin(full []quota.Full, locks []*pontoonpb.TxnLock) (out []*pontoonpb.FullSpan) {
	for _, f := range full {
		if slices.ContainsFunc(locks, func(l *pontoonpb.TxnLock) bool {
			return l.Exclusive && f.Span.Overlaps(wire.SpanFromProto(l.Span))
		}) {
			out = append(out, &pontoonpb.FullSpan{
				Span: wire.SpanToProto(f.Span), NoChanges: f.Level >= quota.NoChanges,
			})
		}
	}
	return out
}

// newToken returns a name for one Prepared record, unique among all ranges. A counter would repeat itself:
// ranges split and merge, and each has terms of its own.
func newToken() uint64 { return 1 + rand.Uint64N(1<<63) }

// prepareWaits reports whether a Prepare has to wait for locks. If so, it is among the waiters from now on,
// unless it yields.
func (pl *Pipeline) prepareWaits(t *txnTable, p *Proposal, op *pontoonpb.PrepareRequest, part *leasePart) bool {
	w := p.waiter
	if w == nil {
		w = &waiter{p: p, party: party{attempt: wire.AttemptFromProto(op.Attempt), age: wire.AgeFromProto(op.Age)}}
		w.only = revokedKeys(pl, op.Revoke)
	}
	w.locks = locksFromProto(part.with(op.Locks))
	if !t.locks.blocked(&w.party) {
		return false
	}
	if p.yields {
		t.locks.freed = true // younger waiters may have waited for it
		pl.refuseWaiter(w, reasonYielded)
		return true
	}
	pl.wait(t, w)
	return true
}

// unmet reports whether one of the comparisons in op.Expect is false. They are sent only if the transaction
// writes nothing in that case, so that it needs no locks.
func (pl *Pipeline) unmet(env *eval.Env, op *pontoonpb.PrepareRequest) (bool, error) {
	if len(op.Expect) == 0 {
		return false, nil
	}
	list := make([]*pb.Compare, len(op.Expect))
	for i, b := range op.Expect {
		list[i] = &pb.Compare{}
		if err := proto.Unmarshal(b, list[i]); err != nil {
			return false, status.Errorf(codes.InvalidArgument, "malformed comparison: %v", err)
		}
	}
	return eval.Unmet(env, list)
}

// known makes an item answer with the outcome of an attempt. It returns false if there is none.
func (t *txnTable) known(it *item, a ids.Attempt, reply proto.Message) bool {
	o := t.outcomes[a]
	if o != nil {
		it.step = &step{reply: reply, tells: o}
	}
	return o != nil
}

// unknownStep answers that nothing is known of an attempt. It needs a log entry, which proves that this
// leader would know.
func unknownStep(reply proto.Message) *step { return &step{reply: reply, entry: true} }

func (pl *Pipeline) evaluateCommit(t *txnTable, env *eval.Env, it *item, op *pontoonpb.CommitRequest) {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.CommitReply{}
	if t.known(it, a, reply) {
		return
	}
	h := t.prepared[a]
	if h == nil || h.record.Token != op.Token {
		it.step = unknownStep(reply)
		return
	}
	writes, deletes, elsewhere := effectsWithin(op.Effects, pl.owner.Descriptor().Span, env.Self)
	pl.setTxnIncarnations(h, writes)
	if len(deletes) > 0 {
		// This entry makes the decision. Its effects here take more than one entry, so a Resolve brings them,
		// as in other ranges.
		writes, elsewhere, h = nil, op.Effects, nil
	}
	it.result, it.extra = eval.Result{Writes: writes, Mutates: true}, int(op.ExtraRevisions)
	it.step = &step{
		reply: reply, entry: true, ends: h, drops: pl.revokesHere(h), commitAfter: ids.Revision(op.Floor),
		decides: &outcome{attempt: a, since: pl.deps.Now(), record: &pontoonpb.OutcomeRecord{
			Attempt: op.Attempt, Anchor: op.Anchor, Committed: true, Participants: op.Participants, Effects: elsewhere,
		}},
	}
	it.step.tells = it.step.decides
}

func (pl *Pipeline) evaluateFinish(t *txnTable, it *item, op *pontoonpb.FinishRequest) {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.FinishReply{}
	if t.known(it, a, reply) {
		return
	}
	h := t.prepared[a]
	if h == nil || h.record.Token != op.Token {
		it.step = unknownStep(reply)
		return
	}
	it.step = &step{reply: reply, entry: true, confirm: true, ends: h, decides: pl.abortedOutcome(op.Attempt, op.Anchor, op.Participants)}
	if op.DropLease {
		it.step.drops = pl.revokesHere(h)
	}
	it.step.tells = it.step.decides
}

func (pl *Pipeline) abortedOutcome(a *pontoonpb.Attempt, anchor []byte, participants []*pontoonpb.KeySpan) *outcome {
	return &outcome{attempt: wire.AttemptFromProto(a), since: pl.deps.Now(), record: &pontoonpb.OutcomeRecord{
		Attempt: a, Anchor: anchor, Participants: participants,
	}}
}

// evaluateResolve evaluates a Resolve. It returns false if the step does not enter a batch now.
func (pl *Pipeline) evaluateResolve(t *txnTable, env *eval.Env, it *item, op *pontoonpb.ResolveRequest) (admit bool) {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.ResolveReply{}
	pl.refuseWaiting(a, "it was aborted")
	h := t.prepared[a]
	switch {
	case h == nil || h.cleanup:
		// An abort needs no proof: if its outcome was forgotten, the attempt counts as aborted all the same.
		// For a commit, the entry proves that it took effect here before.
		it.step = &step{reply: reply, entry: op.Commit}
	case !op.Commit:
		it.step = &step{reply: reply, entry: true, ends: h}
		if reply.Dropped = op.DropLease; reply.Dropped {
			it.step.drops = pl.revokesHere(h)
		}
	default:
		rev := ids.Revision(op.Revision)
		pl.checkBound(h, rev)
		var effects []*pontoonpb.Effects
		if op.Effects != nil {
			effects = append(effects, op.Effects)
		}
		writes, deletes, _ := effectsWithin(effects, pl.owner.Descriptor().Span, rev)
		it.fixed = rev
		pl.setTxnIncarnations(h, writes)
		if len(deletes) > 0 {
			return pl.evaluateSpanDeletion(env, it, h, writes, deletes)
		}
		it.result = eval.Result{Writes: writes}
		it.step = &step{reply: reply, entry: true, ends: h, drops: pl.revokesHere(h)}
	}
	return true
}

// checkBound reports a commit at or below the attempt's commit-after bound, once. Only an anchor that a recovery
// has rebuilt contradicts itself like this, and every node learns of that recovery's compaction first. The writes
// are applied all the same: their keys were locked throughout, so nothing newer exists.
func (pl *Pipeline) checkBound(h *preparedTxn, rev ids.Revision) {
	if rev > h.commitAfter || h.contradicted {
		return
	}
	h.contradicted = true
	report := pl.deps.Logger.DPanic
	if rev < pl.deps.Sequencer.Floor() {
		report = pl.deps.Logger.Warn
	}
	report("a transaction committed below a revision that was read without it; expected only after `pontoon range recover`",
		zap.Uint64("range", uint64(pl.id)), zap.Stringer("attempt", h.attempt),
		zap.Int64("revision", int64(rev)), zap.Int64("commit_after", int64(h.commitAfter)))
}

// evaluateQuery answers with the outcome of an attempt, or aborts the attempt. If there is no outcome and the
// Query may not abort, it does not enter a batch.
func (pl *Pipeline) evaluateQuery(t *txnTable, it *item, op *pontoonpb.QueryRequest) (admit bool) {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.QueryReply{}
	switch {
	case t.known(it, a, reply):
	case !op.Abort:
		pl.askUndecided(it.p, op)
		return false
	default:
		participants := op.Participants
		h := t.prepared[a]
		if h != nil && len(h.record.Participants) > 0 {
			participants = h.record.Participants
		}
		pl.refuseWaiting(a, "it was aborted")
		it.step = &step{reply: reply, entry: true, ends: h, decides: pl.abortedOutcome(op.Attempt, op.Anchor, participants)}
		it.step.tells = it.step.decides
	}
	it.step.asked = wire.SpanFromProto(op.Span)
	pl.do(it.step)
	return true
}

// number completes a step's answer and its records when its batch has its revisions. current is that of the
// batch's exchange, if it had one.
func (s *step) number(pl *Pipeline, it *item, current ids.Revision) {
	if o := s.decides; o != nil {
		switch {
		case it.result.Mutates:
			rev := pl.revision(provisional(it.seq))
			if rev <= s.commitAfter {
				panic(fmt.Sprintf("rangegroup: attempt %v commits at %d, not above its floor %d", o.attempt, rev, s.commitAfter))
			}
			o.record.Revision = int64(rev)
		case s.confirm:
			o.record.Revision = int64(current)
		}
	}
	switch reply := s.reply.(type) {
	case *pontoonpb.PrepareReply:
		patchObservations(reply.Observations, pl.revision)
	case *pontoonpb.CommitReply:
		reply.Outcome, reply.Revision = s.tells.verdict()
	case *pontoonpb.FinishReply:
		reply.Outcome, reply.Revision = s.tells.verdict()
	case *pontoonpb.QueryReply:
		reply.Outcome, reply.Revision = s.tells.verdict()
		if s.tells.record.Committed {
			reply.Effects = effectsFor(s.tells.record.Effects, s.asked)
		}
	}
}

// verdict returns an outcome in the form in which it is sent. nil is unknown.
func (o *outcome) verdict() (pontoonpb.Outcome, int64) {
	switch {
	case o == nil:
		return pontoonpb.Outcome_OUTCOME_UNKNOWN, 0
	case o.record.Committed:
		return pontoonpb.Outcome_OUTCOME_COMMITTED, o.record.Revision
	}
	return pontoonpb.Outcome_OUTCOME_ABORTED, o.record.Revision
}

func patchObservations(seen []*pontoonpb.Observation, rev func(ids.Revision) ids.Revision) {
	for _, o := range seen {
		for _, rec := range o.Records {
			if r := ids.Revision(rec.Mod); eval.IsPending(r) {
				rec.Mod = int64(rev(r))
			}
			if r := ids.Revision(rec.Create); eval.IsPending(r) {
				rec.Create = int64(rev(r))
			}
		}
	}
}

// write adds the records that a step changes to its entry.
func (s *step) write(ws *storage.WriteSet) {
	if h := s.prepares; h != nil {
		putRecord(ws, storage.KeyedLock, h.at(), h.attempt, h.record)
	}
	if h := s.ends; h != nil {
		ws.DeleteKeyed(storage.KeyedLock, h.at(), h.attempt.Append(nil))
	}
	if o := s.decides; o != nil {
		putRecord(ws, storage.KeyedOutcome, o.record.Anchor, o.attempt, o.record)
	}
	if o := s.forgets; o != nil {
		ws.DeleteKeyed(storage.KeyedOutcome, o.record.Anchor, o.attempt.Append(nil))
	}
	s.writeLease(ws)
}

// appended updates which transactions cap claims when a step is appended.
func (t *txnTable) appended(it *item) {
	if h := it.step.prepares; h != nil {
		t.unsettled[h.attempt] = h
	}
	if h := it.step.ends; h != nil && it.fixed == 0 {
		delete(t.unsettled, h.attempt)
	}
}

// committed does the same for steps that have to be committed first, and reports whether a transaction caps
// claims no more.
func (t *txnTable) committed(it *item) (settled bool) {
	if o := it.step.decides; o != nil {
		o.committed = true
	}
	h := it.step.ends
	if h == nil || it.fixed == 0 || t.unsettled[h.attempt] != h {
		return false
	}
	delete(t.unsettled, h.attempt)
	return true
}

// applied releases the locks that had to stay until the entry was applied.
func (t *txnTable) applied(s *step) {
	if s.ends != nil && len(s.deletes) > 0 {
		t.release(s.ends)
	}
}
