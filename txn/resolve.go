package txn

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// resolution tells one participant the outcome of an attempt.
type resolution struct {
	attempt  ids.Attempt
	span     ids.Span // the participant's, or the part of it that lies in one range
	commit   bool
	revision ids.Revision
	effects  *pontoonpb.Effects // commit only; nil: nothing
	mayWait  bool               // commit only; see pontoonpb.ResolveRequest

	authFence uint64 // commit only; see pontoonpb.ResolveRequest
}

// resolve retries a resolution until the participant acknowledges it, which it does once the log entry is committed.
// It fails if ctx is done, the service closes, or effortMax passes. Recovery then resolves the participant.
func (s *Service) resolve(ctx context.Context, r resolution) error {
	ctx, cancel := context.WithTimeout(ctx, effortMax)
	defer cancel()
	for n := uint32(0); ; n++ {
		err := s.resolveOnce(ctx, r)
		if _, ok := errors.AsType[*ids.WrongRangeError](err); ok {
			err = s.resolveInParts(ctx, r)
		}
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || !clock.Sleep(ctx, pause(n)) {
			return err
		}
	}
}

func (r resolution) request() *pontoonpb.ResolveRequest {
	return &pontoonpb.ResolveRequest{
		Attempt: wire.AttemptToProto(r.attempt), Span: wire.SpanToProto(r.span), Commit: r.commit,
		Revision: int64(r.revision), Effects: r.effects, MayWait: r.mayWait, AuthFence: r.authFence,
	}
}

func (s *Service) resolveOnce(ctx context.Context, r resolution) error {
	return s.net.Step(ctx, r.span.Start, pontoonpb.RangeCall_RESOLVE, r.request(), &pontoonpb.ResolveReply{}, true)
}

// resolveAll tells parts an outcome, and calls acknowledged for each that confirms it. Recovery resolves the others.
func (a *attempt) resolveAll(work context.Context, parts []*part, outcome resolution, acknowledged func()) {
	of := func(i int) resolution {
		r := outcome
		if r.attempt, r.span = a.id, parts[i].span; r.commit {
			r.effects = parts[i].effects
		}
		return r
	}
	a.send(work, effortMax, multicall.Round{
		Kind: pontoonpb.RangeCall_RESOLVE, Idempotent: true, N: len(parts),
		Step: func(i int) (key []byte, req, reply proto.Message) {
			return parts[i].span.Start, of(i).request(), &pontoonpb.ResolveReply{}
		},
		Done: func(ctx context.Context, i int, err error) {
			if err == nil || ctx.Err() == nil && a.s.resolve(ctx, of(i)) == nil {
				acknowledged()
			} else {
				a.s.metrics.unresolved.Inc()
			}
		},
	})
}

// resolveInParts resolves a participant whose span covers several ranges. Either range boundaries have moved, or
// recovery has combined adjacent participants.
func (s *Service) resolveInParts(ctx context.Context, r resolution) error {
	ds, err := s.net.Locate(ctx, r.span)
	if err != nil {
		return err
	}
	errs := make([]error, len(ds))
	s.work.Each(len(ds), fanOut, func(i int) {
		part := r
		if part.span = r.span.Intersect(ds[i].Span); part.span.Empty() {
			return
		}
		part.effects = cutEffects(r.effects, part.span)
		errs[i] = s.resolveOnce(ctx, part)
	})
	return errors.Join(errs...)
}

// spread sends the outcome to all participants, then has the anchor delete it. The log entry that decided the attempt
// also resolved the anchor's own part, so the anchor is included only if anchorToo is set, as when another node
// caused that entry.
func (a *attempt) spread(work context.Context, outcome resolution, anchorToo bool) {
	s := a.s
	begun := time.Now()
	s.metrics.spreading.Add(1)
	defer s.metrics.spreading.Add(-1)
	others := make([]*part, 0, len(a.parts))
	for _, p := range a.parts {
		if !p.ended && (p != a.anchor || anchorToo) {
			others = append(others, p)
		}
	}
	outcome.mayWait = outcome.commit && a.mayWait(len(others))
	var acknowledged atomic.Int64
	a.resolveAll(work, others, outcome, func() {
		if acknowledged.Add(1) == 1 && len(others) > 1 {
			a.step(PointResolvedSome)
		}
	})
	if int(acknowledged.Load()) < len(others) {
		s.release(a) // recovery finds the outcome at the anchor
		return
	}
	s.metrics.phase("resolve", begun)
	a.step(PointResolvedAll)
	a.forget(work)
}

// mayWait reports whether the Resolves for some participants may wait to share a log entry. They must not hold up further
// Resolves (see send), or keep admission slots that new transactions need.
func (a *attempt) mayWait(participants int) bool {
	sentAtOnce := a.t.batch != nil || participants <= fanOut
	return sentAtOnce && len(a.s.slots) < cap(a.s.slots)/2
}

// hurry ends the delay of an attempt's Resolves. It is only a hint: if it is lost, the delay ends by itself.
func (s *Service) hurry(ctx context.Context, id ids.Attempt, participants []ids.Span) error {
	var keys [][]byte
	for _, span := range participants {
		ranges, err := s.net.Locate(ctx, span)
		if err != nil {
			return err
		}
		for _, d := range ranges {
			keys = append(keys, span.Intersect(d.Span).Start)
		}
	}
	s.cfg.Steps(ctx, multicall.Round{
		Kind: pontoonpb.RangeCall_YIELD, Idempotent: true, N: len(keys),
		Step: func(i int) (key []byte, req, reply proto.Message) {
			return keys[i], &pontoonpb.YieldRequest{Attempt: wire.AttemptToProto(id)}, &pontoonpb.YieldReply{}
		},
		Done: func(context.Context, int, error) {},
	})
	return nil
}

// forgetTimeout limits a Forget. After that, recovery deletes the outcome.
const forgetTimeout = 5 * time.Second

// forget has the anchor delete the outcome, which all participants have resolved.
func (a *attempt) forget(work context.Context) {
	s, id := a.s, a.id
	s.retire(id)
	if !s.cfg.Breakers.Blocks(keySpan(a.t.anchor)) && s.sendForget(work, id, a.t.anchor) == nil {
		a.step(PointForgotten)
	}
	// The attempt stays active for as long again as it took. Status requests for it may still be in flight, and are as slow
	// as its steps were. If they found no attempt, recovery would repeat its cleanup.
	time.AfterFunc(min(s.cfg.Clock.Now()-a.begun, 2*nodeCallTimeout), func() { s.releaseID(id) })
}

func (s *Service) sendForget(ctx context.Context, a ids.Attempt, anchor []byte) error {
	ctx, cancel := context.WithTimeout(ctx, forgetTimeout)
	defer cancel()
	req := &pontoonpb.ForgetRequest{Attempt: wire.AttemptToProto(a), Anchor: anchor}
	return s.stepAnchor(ctx, anchor, pontoonpb.RangeCall_FORGET, req, &pontoonpb.ForgetReply{})
}
