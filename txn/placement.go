package txn

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/peer/delegate"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// This file has what differs if the placement group is an attempt's anchor.

var errDeclined = errors.New("the placement group has declined the batch")

// open announces the attempt to the placement group, and reports whether that will decide it. It must precede the
// Prepares, because the group presumes that an attempt has aborted if it does not know it.
func (a *attempt) open(ctx context.Context) bool {
	req := &pontoonpb.OpenRequest{Attempt: wire.AttemptToProto(a.id)}
	for _, p := range a.parts {
		if p.writes() {
			req.Writes = append(req.Writes, wire.SpanToProto(p.span))
		}
	}
	for _, m := range a.t.batch.members {
		req.Bytes += uint32(m.weight)
	}
	ctx, cancel := context.WithTimeout(ctx, a.t.stallAfter())
	defer cancel()
	reply, err := a.s.cfg.Decide(ctx, &pontoonpb.DecideCall{Open: req})
	a.generation = ids.Generation(reply.GetGeneration())
	opened, outcome := err == nil && reply.GetOutcome() == pontoonpb.Outcome_OUTCOME_UNDECIDED, "declined"
	if opened {
		outcome = "accepted"
	}
	a.s.metrics.placed.WithLabelValues(outcome).Inc()
	return opened
}

// stepAnchor is Net.Step for the idempotent steps that go to an anchor.
func (s *Service) stepAnchor(ctx context.Context, anchor []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message) error {
	if !decider.Decides(anchor) {
		return s.net.Step(ctx, anchor, kind, req, reply, true)
	}
	call := &pontoonpb.DecideCall{}
	call.Commit, _ = req.(*pontoonpb.CommitRequest)
	call.Finish, _ = req.(*pontoonpb.FinishRequest)
	call.Query, _ = req.(*pontoonpb.QueryRequest)
	call.Forget, _ = req.(*pontoonpb.ForgetRequest)
	if pass := auth.PassOf(ctx); pass != nil {
		call.Auth = pass.Version()
	}
	got, err := s.cfg.Decide(ctx, call)
	if errors.As(err, new(*ids.AuthOldError)) {
		return &auth.RefusedError{Refusal: delegate.ErrStale} // only the members of a batch can be authorized again
	} else if err != nil {
		return err
	}
	switch r := reply.(type) {
	case *pontoonpb.CommitReply:
		r.Outcome, r.Revision, r.Generation = got.GetOutcome(), got.GetRevision(), got.GetGeneration()
		r.AuthFence = got.GetAuthFence()
	case *pontoonpb.FinishReply:
		r.Outcome, r.Revision = got.GetOutcome(), got.GetRevision()
	case *pontoonpb.QueryReply:
		r.Outcome, r.Revision, r.Effects, r.Generation = got.GetOutcome(), got.GetRevision(), got.GetEffects(), got.GetGeneration()
		r.AuthFence = got.GetAuthFence()
	}
	return nil
}

// probeAnchor has the breakers find out whether an anchor's range is stuck. The placement group has no breaker.
func (s *Service) probeAnchor(ctx context.Context, anchor []byte) {
	if !decider.Decides(anchor) {
		s.probe(ctx, keySpan(anchor))
	}
}
