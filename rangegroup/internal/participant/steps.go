package participant

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/overlay"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/prefetch"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Step is an evaluated request that enters a batch.
type Step struct {
	Reply   proto.Message
	Entry   bool // it needs a log entry, if only to prove that this leader was still leading
	Confirm bool // its response needs an exchange that began after its evaluation

	Result eval.Result // the versions that it writes
	// Fixed is the revision of a Resolve's versions, which the transaction's anchor chose. It is 0 for other steps.
	Fixed       ids.Revision
	Extra       int          // revisions that a Commit takes after its own, for a batch of transactions
	CommitAfter ids.Revision // a Commit's revision must be greater
	Deletes     []storage.SpanDelete

	Holders     []exchange.Holder // the sequencer has to check them for a Commit or Finish
	NamesHolder bool              // the response needs Revisions.Holder

	request  *Request
	staged   []uint32 // see unstage
	prepares *preparedTxn
	ends     *preparedTxn
	decides  *outcome // the outcome that it creates
	reports  *outcome // the outcome that it responds with
	forgets  *outcome
	queried  ids.Span // the span whose effects a Query wants

	continues *preparedTxn         // the transaction whose deletion it advances without completing it
	named     *storage.SpanDeleted // its progress in a multi-entry revocation whose entries list the keys
	// deletedBytes is about the size of the tombstones that Deletes write.
	deletedBytes int

	attaches *leasestate.Registration
	drops    []*leasestate.Registration
}

// Size returns what a step adds to its log entry beyond its request and its writes: the locks of a revocation, which
// the range finds itself. Span deletions count as their tombstones, so that few pieces share an entry.
func (s *Step) Size() int {
	if h := s.prepares; h != nil && h.record.Revoke != nil {
		return proto.Size(h.record)
	}
	return s.deletedBytes
}

// Evaluate evaluates a step and applies it to the tables. It returns nil if the step does not enter a batch, because
// it has its response already or has to wait. state must be env.State. A Query must be Decidable.
func (p *Participant) Evaluate(env *eval.Env, state *overlay.State, r *Request) (s *Step) {
	switch op := r.Op.(type) {
	case *pontoonpb.PrepareRequest:
		s = p.evaluatePrepare(env, state, r, op)
	case *pontoonpb.CommitRequest:
		s = p.evaluateCommit(env, r, op)
	case *pontoonpb.FinishRequest:
		s = p.evaluateFinish(r, op)
	case *pontoonpb.ResolveRequest:
		s = p.evaluateResolve(state, r, op)
	case *pontoonpb.QueryRequest:
		s = p.evaluateQuery(op)
	case *pontoonpb.ForgetRequest:
		o := p.outcomes[wire.AttemptFromProto(op.Attempt)]
		s = &Step{Reply: &pontoonpb.ForgetReply{}, Entry: o != nil, forgets: o}
	case *pontoonpb.AttachRequest:
		s = p.evaluateAttach(r, op)
	case *pontoonpb.RevokeHereRequest:
		s = p.evaluateRevokeHere(env, r, op)
	case *pontoonpb.TrimLeasesRequest:
		s = p.evaluateTrim(r, op)
	case *pontoonpb.LeaseKeysRequest:
		s = p.evaluateLeaseKeys(r, op)
	default:
		p.finish(r, nil, fmt.Errorf("range %d: a step of unknown type %T", p.id, r.Op))
	}
	if s == nil {
		return nil
	}
	s.request = r
	p.do(s)
	for _, g := range s.drops {
		p.Leases.Remove(g)
	}
	return s
}

// Undo reverts a step whose batch was not appended. Steps are undone newest first.
func (p *Participant) Undo(s *Step) {
	for _, g := range s.drops {
		p.Leases.Add(g)
	}
	if s.attaches != nil {
		p.LeaseWaits.UndoAttach(&s.request.Request, s.attaches)
	}
	p.undo(s)
}

// do applies a step to the table.
func (t *table) do(s *Step) {
	switch {
	case s.prepares != nil:
		t.hold(s.prepares)
	case s.ends != nil && s.Piece():
		// The overlay does not show a piece, so the locks stay until the deletion is applied.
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
func (t *table) undo(s *Step) {
	if s.forgets != nil {
		t.outcomes[s.forgets.attempt] = s.forgets
	}
	if s.decides != nil {
		delete(t.outcomes, s.decides.attempt)
	}
	switch {
	case s.prepares != nil:
		t.release(s.prepares)
	case s.ends != nil && s.Piece():
		s.ends.cleanup = false
	case s.ends != nil:
		t.hold(s.ends)
	}
}

func (p *Participant) evaluatePrepare(env *eval.Env, state *overlay.State, r *Request, op *pontoonpb.PrepareRequest) *Step {
	a := wire.AttemptFromProto(op.Attempt)
	reject := func(reason string) *Step {
		p.Metrics.Rejected.Inc()
		p.locks.Wake()
		p.finish(r, &pontoonpb.PrepareReply{Refused: true, Reason: reason}, nil)
		return nil
	}
	if len(op.Locks) == 0 && op.Revoke == nil || a == (ids.Attempt{}) {
		p.finish(r, nil, status.Error(codes.InvalidArgument, "pontoon: a Prepare without locks or attempt"))
		return nil
	}
	if p.outcomes[a] != nil {
		return reject("it is decided")
	}
	h := p.prepared[a]
	if h != nil && h.cleanup || h == nil && (p.unsettled[a] != nil || r.aborted) {
		return reject("it is decided")
	}
	if h != nil && (h.volatile || !h.covers(op)) {
		return reject("it has locks of what was another range") // the attempt prepared in two ranges that have since merged
	}
	if h == nil {
		switch failed, err := unmet(env, op); {
		case err == prefetch.ErrCold:
			return nil
		case err != nil || failed:
			p.Metrics.Unmet.Inc()
			p.locks.Wake()
			p.finish(r, &pontoonpb.PrepareReply{Refused: true, Unmet: true, Reason: "it compares in vain"}, err)
			return nil
		}
	}
	part, ok := p.evaluateLeasePart(r, op, h)
	if !ok {
		return nil
	}
	locks := op.Locks
	var skipped []uint32
	if h == nil {
		locks, skipped = p.skipContested(a, op)
		if len(skipped) > 0 && r.waited {
			p.locks.Wake() // others may have queued behind it for a lock that it now skips
		}
		if len(skipped) > 0 && len(locks) == 0 {
			p.finish(r, &pontoonpb.PrepareReply{Skipped: skipped, Waited: r.waited}, nil)
			return nil
		}
		locks = part.with(locks)
		if p.prepareWaits(r, op, locks) {
			return nil
		}
	}
	seen, links, err := observe(state, op)
	if err == prefetch.ErrCold {
		return nil
	}
	if err != nil {
		p.locks.Wake()
		p.finish(r, nil, err)
		return nil
	}
	s := p.lock(env, op, h, locks, links)
	reply := s.Reply.(*pontoonpb.PrepareReply)
	reply.Observations = seen
	reply.Waited = r.waited
	reply.Skipped = skipped
	reply.NoLease = part.absent
	reply.Attached = part.attached
	reply.Revoked = part.revoked
	return s
}

// skipContested returns the locks that a Prepare has to take, and the positions of the optional ones that it skips. The
// attempts of its own coordinator are worth waiting for, because that sends a conflicting batch only once they are decided.
func (t *table) skipContested(a ids.Attempt, op *pontoonpb.PrepareRequest) (locks []*pontoonpb.TxnLock, skipped []uint32) {
	for _, i := range op.Optional {
		if int(i) < len(op.Locks) && t.locks.Contested(a, lockFromProto(op.Locks[i])) {
			skipped = append(skipped, i)
		}
	}
	if len(skipped) == 0 {
		return op.Locks, nil
	}
	locks = slices.Clone(op.Locks) // the request may be evaluated again
	for _, i := range skipped {
		locks[i] = nil
	}
	return slices.DeleteFunc(locks, func(l *pontoonpb.TxnLock) bool { return l == nil }), skipped
}

// lock returns the step of a Prepare that nothing blocks. h is set if the attempt has its locks already.
func (p *Participant) lock(env *eval.Env, op *pontoonpb.PrepareRequest, h *preparedTxn, locks []*pontoonpb.TxnLock, links links) *Step {
	s := &Step{}
	// env.Current may be older than the newest claim. The commit-after bound must not be, because a reader at
	// that claim does not wait for this transaction.
	current := int64(max(env.Current, p.Node.Current()))
	if h == nil {
		h = newPrepared(&pontoonpb.PreparedRecord{
			Attempt: op.Attempt, Age: op.Age, Anchor: op.Anchor, Participants: op.Participants,
			Locks: locks, Token: newToken(), Floor: current,
			Revoke: op.Revoke, RevokeSpan: op.RevokeSpan, Staged: op.Staged,
		}, p.Clock.Now())
		h.Only, h.links = p.revokedKeys(op.Revoke), links
		if s.prepares, s.Entry = h, true; op.Volatile {
			p.makeVolatile(s, op.Anchor)
		}
		p.Metrics.Prepared.Inc()
	}
	s.Reply = &pontoonpb.PrepareReply{
		Token: h.record.Token, Floor: h.record.Floor, Current: current, Full: fullWithin(env.Full, op.Locks),
	}
	return s
}

// fullWithin returns the prefixes whose quota is used up and in which a transaction may write. Its
// coordinator rejects the writes that would exceed it.
func fullWithin(full []quota.Full, locks []*pontoonpb.TxnLock) (out []*pontoonpb.FullSpan) {
	var hit []quota.Full
	for _, l := range locks {
		if l.Exclusive && len(full) > 0 {
			hit = append(hit, quota.Within(full, wire.SpanFromProto(l.Span))...)
		}
	}
	for _, f := range quota.Flatten(hit) {
		out = append(out, &pontoonpb.FullSpan{Span: wire.SpanToProto(f.Span), NoChanges: f.Level >= quota.NoChanges})
	}
	return out
}

// newToken returns an ID for one prepared record, unique among all ranges. A counter would repeat: ranges split and
// merge, and each has its own terms.
func newToken() uint64 { return 1 + rand.Uint64N(1<<63) }

// prepareWaits reports whether a Prepare is blocked by locks. If so, it waits, or is rejected if it has been asked to
// yield.
func (p *Participant) prepareWaits(r *Request, op *pontoonpb.PrepareRequest, locks []*pontoonpb.TxnLock) bool {
	w := &r.waiter
	if !r.waited {
		w.Request, w.Attempt, w.Age = r, wire.AttemptFromProto(op.Attempt), wire.AgeFromProto(op.Age)
		w.Only = p.revokedKeys(op.Revoke)
	}
	w.Locks = locksFromProto(locks)
	if !p.locks.Blocked(&w.Party) {
		return false
	}
	if r.yields {
		p.locks.Wake()
		p.rejectWaiter(w, reasonYielded)
		return true
	}
	p.wait(r)
	return true
}

// unmet reports whether one of the comparisons in op.Expect is false. They are sent only if the transaction
// writes nothing in that case, so that it needs no locks.
func unmet(env *eval.Env, op *pontoonpb.PrepareRequest) (bool, error) {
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

// evaluateResolve applies a transaction's outcome to this range, and releases its locks.
func (p *Participant) evaluateResolve(state *overlay.State, r *Request, op *pontoonpb.ResolveRequest) *Step {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.ResolveReply{}
	p.abortWaiting(a)
	h := p.prepared[a]
	switch {
	case h == nil || h.cleanup:
		// An abort needs no proof: if its outcome was forgotten, the attempt counts as aborted all the same.
		// For a commit, the entry proves that it took effect here before.
		return &Step{Reply: reply, Entry: op.Commit}
	case h.volatile:
		return &Step{Reply: reply, ends: h} // if it has committed, it has only read here
	case !op.Commit:
		s := &Step{Reply: reply, Entry: true, ends: h}
		if reply.Dropped = op.DropLease; reply.Dropped {
			s.drops = p.revokesHere(h)
		}
		return s
	}
	rev := ids.Revision(op.Revision)
	p.checkBound(h, rev)
	var effects []*pontoonpb.Effects
	if op.Effects != nil {
		effects = append(effects, op.Effects)
	}
	writes, deletes, _ := effectsWithin(effects, p.span(), rev)
	staged, err := h.unstage(writes, op.Effects, p.span())
	if err != nil {
		p.finish(r, nil, err)
		return nil
	}
	p.Leases.SetTxnIncarnations(writes, h.locksLease)
	if len(deletes) == 0 {
		h.link(writes)
		return &Step{
			Reply: reply, Entry: true, Result: eval.Result{Writes: writes}, Fixed: rev, ends: h, drops: p.revokesHere(h), staged: staged,
		}
	}
	s := p.evaluateSpanDeletion(state, r, h, writes, deletes)
	if s != nil {
		s.Fixed = rev
	}
	return s
}

// checkBound logs a commit at or below the attempt's commit-after bound, once. That can only happen if the anchor's
// range was rebuilt by a recovery, whose compaction every node learns of first. The writes are applied anyway: their
// keys were locked throughout, so nothing newer exists.
func (p *Participant) checkBound(h *preparedTxn, rev ids.Revision) {
	if rev > h.commitAfter || h.contradicted {
		return
	}
	h.contradicted = true
	report := p.Node.Logger().DPanic
	if rev < p.Node.Floor() {
		report = p.Node.Logger().Warn
	}
	report("a transaction committed below a revision that was read without it; expected only after `pontoon range recover`",
		zap.Uint64("range", uint64(p.id)), zap.Stringer("attempt", h.Attempt),
		zap.Int64("revision", int64(rev)), zap.Int64("commit_after", int64(h.commitAfter)))
}

// Revisions are what a step learns when its batch gets its revisions.
type Revisions struct {
	Own       ids.Revision    // of the step, if it mutates
	Exchanged ids.Revision    // the sequencer's current revision, if the batch had an exchange
	Latest    ids.Revision    // Exchanged, or that of the last mutation ahead of the step if that is greater
	Holder    exchange.Holder // this leader, as it was last registered
	AuthFence uint64          // at least the fence of users and roles under which any outcome in this range got its revision
}

// Number completes a step's response and its records. final maps a provisional revision to the real one.
func (s *Step) Number(revs Revisions, final func(ids.Revision) ids.Revision) {
	if o := s.decides; o != nil {
		switch {
		case s.Result.Mutates:
			rev := revs.Own
			if rev <= s.CommitAfter {
				panic(fmt.Sprintf("rangegroup: attempt %v commits at %d, not above its floor %d", o.attempt, rev, s.CommitAfter))
			}
			o.record.Revision = int64(rev)
		case s.Confirm:
			o.record.Revision = int64(revs.Exchanged)
		}
	}
	switch reply := s.Reply.(type) {
	case *pontoonpb.PrepareReply:
		patchObservations(reply.Observations, final)
		if s.NamesHolder {
			reply.Holder = revs.Holder.ToProto()
		}
	case *pontoonpb.CommitReply:
		reply.Outcome, reply.Revision = s.reports.verdict()
		reply.AuthFence = revs.AuthFence
	case *pontoonpb.FinishReply:
		reply.Outcome, reply.Revision = s.reports.verdict()
	case *pontoonpb.QueryReply:
		reply.Outcome, reply.Revision = s.reports.verdict()
		reply.AuthFence = revs.AuthFence
		if s.reports.record.Committed {
			reply.Effects = decider.EffectsFor(s.reports.record.Effects, s.queried)
		}
	case *pontoonpb.RevokeHereReply:
		if reply.Revision = int64(revs.Latest); s.Result.Mutates {
			reply.Revision = int64(revs.Own)
		}
	case *pontoonpb.LeaseKeysReply:
		reply.Revision = int64(revs.Latest)
	}
}

// verdict returns an outcome as responses report it. A nil outcome is unknown.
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

// Write adds the records that a step changes to its entry.
func (s *Step) Write(ws *storage.WriteSet) {
	if h := s.prepares; h.logged() {
		putRecord(ws, storage.KeyedLock, h.at(), h.Attempt, h.record)
	}
	if h := s.ends; h.logged() {
		ws.DeleteKeyed(storage.KeyedLock, h.at(), h.Attempt.Append(nil))
	}
	if o := s.decides; o != nil {
		putRecord(ws, storage.KeyedOutcome, o.record.Anchor, o.attempt, o.record)
	}
	if o := s.forgets; o != nil {
		ws.DeleteKeyed(storage.KeyedOutcome, o.record.Anchor, o.attempt.Append(nil))
	}
	if s.attaches != nil {
		s.attaches.Write(ws)
	}
	for _, g := range s.drops {
		g.Delete(ws)
	}
}

// Appended updates which transactions cap claims when a step is appended.
func (t *table) Appended(s *Step) {
	if h := s.prepares; h.logged() {
		t.unsettled[h.Attempt] = h
	}
	commits := s.decides != nil && s.decides.record.Committed
	if h := s.ends; h != nil && commits {
		delete(t.unsettled, h.Attempt)
	}
}

// Committed does the same for Resolves and aborts, which have to be committed first: see table.unsettled. It reports
// whether a transaction has stopped holding back claims.
func (p *Participant) Committed(s *Step) (settled bool) {
	if s.Partial() {
		s.continues.spanDeletion.sizer.committed = p.Clock.Now()
	}
	if o := s.decides; o != nil {
		o.committed = true
	}
	h := s.ends
	if h == nil || p.unsettled[h.Attempt] != h {
		return false
	}
	delete(p.unsettled, h.Attempt)
	return true
}

// Respond sends the response of a committed step. A Resolve whose deletion continues gets none yet.
func (p *Participant) Respond(s *Step) {
	if s.Partial() {
		return
	}
	p.finish(s.request, s.Reply, nil)
	if s.ends != nil {
		p.finishDeletion(s.ends, &pontoonpb.ResolveReply{}, nil)
	}
}

// Applied releases the locks that had to stay until a step was applied, and continues its deletion. deleted has the
// results of s.Deletes. It reports whether a lock has shrunk, so that readers may no longer be blocked.
func (p *Participant) Applied(s *Step, deleted []storage.SpanDeleted) (shrunk bool) {
	if s.ends != nil && s.Piece() {
		p.release(s.ends)
	}
	if s.Piece() {
		p.pieceApplied(s, deleted)
	}
	return s.named != nil
}
