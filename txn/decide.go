package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// decide evaluates the request on the participants' state and asks the anchor to decide. That request runs on its own
// goroutine, which continues if the client cancels, because it must propagate the outcome.
func (a *attempt) decide(ctx, prepare context.Context) attemptResult {
	s := a.s
	r, retry, refusal := a.evaluate(prepare)
	if took := s.cfg.Clock.Now() - a.begun; retry == nil && (took > attemptLifeMax || prepare.Err() != nil) {
		retry = &attemptResult{err: fmt.Errorf("prepared after %v", took), retry: true}
	}
	if retry != nil {
		a.abort()
		s.preparing.Add(-1)
		return *retry
	}
	s.preparing.Add(-1)
	a.mu.Lock()
	a.state = deciding
	a.mu.Unlock()
	commit := refusal == nil && r.Mutates
	ended := make(chan attemptResult, 1)
	begun := time.Now()
	a.t.holds.Add(1)
	s.work.Start(func(work context.Context) {
		defer a.t.release()
		if commit {
			a.commit(work, &r, ended)
		} else {
			a.finish(work, &r, refusal, ended)
		}
	})
	select {
	case e := <-ended:
		phase := "finish"
		if commit {
			phase = "commit"
		}
		if e.err == errOvertaken && a.t.logsLocks && a.anchor == nil {
			e.err = errDeclined // it has happened twice, so the outcome is probably larger than announced
		}
		a.t.logsLocks = a.t.logsLocks || e.err == errOvertaken
		a.t.timing.decide += time.Since(begun)
		s.metrics.phase(phase, begun)
		return e
	case <-ctx.Done():
		if !commit {
			return attemptResult{err: ctx.Err()}
		}
		return attemptResult{err: &ids.AmbiguousError{Reason: "the client did not wait for the outcome"}}
	}
}

// evaluate returns the request's effects, or in refusal the etcd error that the state causes. If retry is not nil,
// the attempt must be aborted and ends with that result.
func (a *attempt) evaluate(prepare context.Context) (r eval.Result, retry *attemptResult, refusal error) {
	t := a.t
	if t.revoke != nil {
		return a.revocation(), nil, nil
	}
	if !a.findLeases() {
		return r, &attemptResult{err: errLeaseGranted, retry: true, pause: true}, nil
	}
	if t.batch != nil && slices.ContainsFunc(a.parts, (*part).unobserved) {
		return r, &attemptResult{err: errLargeSpan, retry: true}, nil
	}
	current := t.current
	for _, p := range a.parts {
		current = max(current, ids.Revision(p.reply.Current))
	}
	if err := t.historic.read(prepare, a.s.net, &t.memory, &t.plan, current); err != nil {
		return r, new(failedRead(err)), nil
	}
	r, err := a.effects(prepare, current)
	if errors.Is(err, rpctypes.ErrGRPCFutureRev) {
		// The requested revision may have been issued while the locks were being taken. Only asking the sequencer
		// while holding the locks can tell.
		if err := t.confirm(prepare); err != nil {
			return r, new(failedRead(err)), nil
		}
		r, err = a.effects(prepare, max(current, t.current))
	}
	switch {
	case err == nil:
	case isRefusal(err):
		return r, nil, err
	case errors.As(err, new(*unreadError)):
		return r, &attemptResult{err: errors.Unwrap(err), retry: true, pause: true}, nil
	default:
		return r, &attemptResult{err: t.outward(err)}, nil
	}
	if r.Mutates && t.tooLarge(&r) {
		return r, &attemptResult{err: errResponseTooLarge}, nil
	}
	return r, nil, nil
}

// effects evaluates the request on what the participants returned, and gives each part its effects. If that is
// not enough, or if it would delete too many keys by name, the coordinator reads the keys itself.
func (a *attempt) effects(prepare context.Context, current ids.Revision) (eval.Result, error) {
	if a.t.canView() && slices.ContainsFunc(a.parts, (*part).unobserved) {
		return a.effectsInView(prepare, current)
	}
	seen, err := newObserved(a.parts, a.t.plan.Blind)
	if err != nil {
		return eval.Result{}, err
	}
	r, err := a.effectsOn(seen, current)
	if errors.Is(err, errWritesTooMuch) && a.t.canView() {
		return a.effectsInView(prepare, current)
	}
	return r, err
}

// countingState is a state that can count the keys of the spans that a request deletes.
type countingState interface {
	eval.State
	eval.Counter
}

func (a *attempt) effectsOn(seen countingState, current ids.Revision) (eval.Result, error) {
	for _, p := range a.parts {
		p.effects = nil // left over from an evaluation whose reads failed
	}
	r, err := a.t.evaluate(seen, fullPrefixes(a.parts), current)
	switch {
	case err != nil || !r.Mutates:
		return r, err
	case eval.WritesSize(r.Writes) > writesBytesMax:
		return r, errWritesTooMuch
	}
	return r, placeEffects(a.parts, seen, &r)
}

// writesBytesMax limits a transaction's point writes. The anchor logs all of them in one entry, which must fit into a
// peer message together with other entries. A larger one could never be replicated, and would block the range.
const writesBytesMax = 13 << 20

var errWritesTooMuch = status.Error(codes.ResourceExhausted, "pontoon: the transaction would write more than 13 MiB, "+
	"including the values that ignore_value keeps: split it into several")

// commit asks the anchor to commit the effects, and propagates the outcome. The result is sent on ended as soon as it
// is known.
func (a *attempt) commit(work context.Context, r *eval.Result, ended chan<- attemptResult) {
	s := a.s
	req := &pontoonpb.CommitRequest{
		Attempt: wire.AttemptToProto(a.id), Anchor: a.t.anchor, Token: a.token(), Holders: a.holders(),
		Participants: a.spans, Shared: a.t.batch != nil,
	}
	if n := len(r.Writes); n > 0 {
		req.ExtraRevisions = uint32(offset(r.Writes[n-1].Version.Mod))
	}
	for _, p := range a.parts {
		req.Floor = max(req.Floor, p.reply.Floor)
		if p.effects != nil {
			p.referToStaged()
			req.Effects = append(req.Effects, p.effects)
		}
	}
	a.step(PointBeforeCommit)
	var reply pontoonpb.CommitReply
	sent := s.cfg.Clock.Now()
	err := a.askAnchor(work, pontoonpb.RangeCall_COMMIT, req, &reply)
	if errors.Is(err, errRefusedInDoubt) {
		err = a.forceOutcome(work, &reply)
	}
	if err != nil {
		if refused, ok := errors.AsType[*auth.RefusedError](err); ok {
			a.abort()
			ended <- attemptResult{err: refused.Refusal}
			return
		}
		a.giveUp(err, ended)
		return
	}
	switch a.outcomeOf(&reply) {
	case pontoonpb.Outcome_OUTCOME_COMMITTED:
		a.step(PointCommitted)
		if reply.Revision <= req.Floor {
			s.log.Error("transaction was assigned a revision at or below its floor",
				zap.Stringer("attempt", a.id), zap.Int64("revision", reply.Revision), zap.Int64("floor", req.Floor))
		}
		patch(r, ids.Revision(reply.Revision))
		ended <- attemptResult{resp: r.Response, revision: ids.Revision(reply.Revision), deleted: a.revoked()}
		committed := resolution{commit: true, revision: ids.Revision(reply.Revision), authFence: reply.AuthFence}
		a.spread(work, committed, a.anchor != nil && len(a.anchor.effects.GetDeletes()) > 0)
	case pontoonpb.Outcome_OUTCOME_ABORTED:
		// Some participants may not know yet. But a response that took too long cannot be trusted: the attempt may have
		// committed, recovery may have deleted that outcome, and the response may be to a later retry of the Commit.
		if s.cfg.Clock.Now()-sent > attemptLifeMax {
			a.giveUp(errors.New("aborted, perhaps after it was committed and forgotten"), ended)
			return
		}
		s.metrics.overtaken.Inc()
		ended <- attemptResult{err: errOvertaken, retry: true, pause: true}
		a.spread(work, resolution{}, true)
	default:
		a.giveUp(fmt.Errorf("the anchor says %v, but may have lost an earlier outcome", reply.Outcome), ended)
	}
}

var errOvertaken = errors.New("aborted by recovery or by a leader change")

// outcomeOf interprets the response to a Commit. An anchor that had the attempt only in memory forgets it with its leader,
// and can then never commit it. It would still have the outcome of an earlier Commit, unless a recovery has rebuilt it. Then
// not even an abort is proof: a participant may have asked for it after another one had applied the commit.
func (a *attempt) outcomeOf(reply *pontoonpb.CommitReply) pontoonpb.Outcome {
	rebuilt := reply.Generation/jump.Rebuild != uint64(a.generation)/jump.Rebuild
	if reply.Outcome == pontoonpb.Outcome_OUTCOME_UNKNOWN && (a.anchor == nil || a.anchor.volatile) && !rebuilt {
		return pontoonpb.Outcome_OUTCOME_ABORTED
	}
	if reply.Outcome == pontoonpb.Outcome_OUTCOME_ABORTED && rebuilt {
		return pontoonpb.Outcome_OUTCOME_UNKNOWN
	}
	return reply.Outcome
}

// errRefusedInDoubt means that a retried Commit was denied permission. The earlier, lost Commit may have succeeded.
var errRefusedInDoubt = errors.New("the permission changed after a Commit was lost")

// forceOutcome asks the anchor to abort the attempt unless it has committed. That needs no permission.
func (a *attempt) forceOutcome(work context.Context, outcome *pontoonpb.CommitReply) error {
	req := &pontoonpb.QueryRequest{
		Attempt: wire.AttemptToProto(a.id), Anchor: a.t.anchor, Participants: a.spans,
		Span: wire.SpanToProto(keySpan(a.t.anchor)), Abort: true,
	}
	var reply pontoonpb.QueryReply
	err := a.askAnchor(work, pontoonpb.RangeCall_QUERY, req, &reply)
	outcome.Outcome, outcome.Revision, outcome.Generation = reply.Outcome, reply.Revision, reply.Generation
	outcome.AuthFence = reply.AuthFence
	return err
}

// giveUp abandons an attempt that may have committed, when its outcome is unknown or can no longer be known. Recovery
// then queries the anchor and informs the participants.
func (a *attempt) giveUp(err error, ended chan<- attemptResult) {
	a.s.release(a)
	a.s.log.Warn("transaction outcome is unknown", zap.Stringer("attempt", a.id), a.t.keys(), zap.Error(err))
	ended <- attemptResult{err: &ids.AmbiguousError{Reason: err.Error()}}
}

// finish ends an attempt that writes nothing. The anchor confirms that all its reads were current at one revision,
// and the participants then release their locks. The attempt has no effect, whatever the anchor responds.
func (a *attempt) finish(work context.Context, r *eval.Result, refusal error, ended chan<- attemptResult) {
	s := a.s
	req := &pontoonpb.FinishRequest{
		Attempt: wire.AttemptToProto(a.id), Anchor: a.t.anchor, Token: a.token(), Holders: a.holders(),
		Participants: a.spans, DropLease: a.t.revoke != nil,
	}
	a.step(PointBeforeFinish)
	var reply pontoonpb.FinishReply
	if err := a.askAnchor(work, pontoonpb.RangeCall_FINISH, req, &reply); err != nil {
		a.abort()
		if refused, ok := errors.AsType[*auth.RefusedError](err); ok {
			ended <- attemptResult{err: refused.Refusal}
			return
		}
		ended <- attemptResult{err: err, retry: true}
		return
	}
	overtaken := false
	switch {
	case reply.Outcome != pontoonpb.Outcome_OUTCOME_ABORTED && reply.Outcome != pontoonpb.Outcome_OUTCOME_UNKNOWN:
		s.log.Error("read-only transaction was decided with an unexpected outcome",
			zap.Stringer("attempt", a.id), zap.Stringer("outcome", reply.Outcome))
		ended <- attemptResult{err: &ids.AmbiguousError{Reason: "the anchor says " + reply.Outcome.String()}}
		s.release(a)
		return
	case reply.Outcome == pontoonpb.Outcome_OUTCOME_UNKNOWN || reply.Revision == 0:
		overtaken = true
		s.metrics.overtaken.Inc()
		ended <- attemptResult{err: errOvertaken, retry: true, pause: true}
	case a.t.revoke != nil:
		a.step(PointFinished)
		ended <- a.dropLease(work, ids.Revision(reply.Revision))
	case refusal != nil:
		a.step(PointFinished)
		ended <- attemptResult{err: refusal}
	default:
		a.step(PointFinished)
		patch(r, ids.Revision(reply.Revision)+1)
		ended <- attemptResult{resp: r.Response, revision: ids.Revision(reply.Revision) + 1}
	}
	a.spread(work, resolution{}, overtaken)
}

// expectResolution shortens how long participants wait for the coordinator, now that it knows the outcome. Resolving
// takes one round trip and the attempt has taken two, so the limit grows with the load, and overload causes no extra
// recovery queries.
func (a *attempt) expectResolution() {
	now := a.s.cfg.Clock.Now()
	a.overdue.Store(int64(min(a.begun+trustAge, now+max(trustDecided, 2*(now-a.begun)))))
}

// askAnchor retries a step until the anchor responds. It fails if the service closes, if effortMax passes, or if
// permission is denied. An *auth.RefusedError proves that the step had no effect; errRefusedInDoubt does not.
func (a *attempt) askAnchor(
	work context.Context, kind pontoonpb.RangeCall_Kind, req, reply proto.Message,
) error {
	timeout := effortMax
	ctx, cancel := context.WithTimeout(work, timeout)
	defer cancel()
	switch {
	case a.t.revoke != nil:
		ctx = auth.AsNode(ctx) // the lease is already marked as revoked, so this must not be denied
	case a.t.pass != nil:
		ctx = auth.WithPass(ctx, a.t.pass)
	}
	for n, lost := uint32(0), false; ; n++ {
		err := a.s.stepAnchor(ctx, a.t.anchor, kind, req, reply)
		refused := errors.As(err, new(*auth.RefusedError))
		if refused && lost && kind == pontoonpb.RangeCall_COMMIT {
			return errRefusedInDoubt
		}
		if err == nil {
			a.expectResolution()
		}
		if err == nil || refused {
			return err
		}
		lost = lost || !ids.Retryable(err)
		if ctx.Err() != nil || !clock.Sleep(ctx, pause(n)) {
			return fmt.Errorf("the anchor has not responded: %w", err)
		}
	}
}
