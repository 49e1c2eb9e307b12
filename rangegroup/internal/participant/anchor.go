package participant

import (
	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"google.golang.org/protobuf/proto"
)

// This file has the steps that decide an attempt, in the range of its anchor.

// reportOutcome returns a step that responds with the outcome of an attempt, or nil if there is none.
func (t *table) reportOutcome(a ids.Attempt, reply proto.Message) *Step {
	if o := t.outcomes[a]; o != nil {
		return &Step{Reply: reply, reports: o}
	}
	return nil
}

// unknownStep responds that nothing is known of an attempt. It needs a log entry, which proves that no newer leader
// knows more.
func unknownStep(reply proto.Message) *Step { return &Step{Reply: reply, Entry: true} }

func (p *Participant) evaluateCommit(env *eval.Env, r *Request, op *pontoonpb.CommitRequest) *Step {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.CommitReply{Generation: uint64(p.Worker.Descriptor().Generation)}
	if s := p.reportOutcome(a, reply); s != nil {
		return s
	}
	h := p.prepared[a]
	if h == nil || h.record.Token != op.Token {
		return unknownStep(reply)
	}
	writes, deletes, elsewhere := effectsWithin(op.Effects, p.span(), env.Self)
	if r.aborted || h.volatile && len(deletes) > 0 { // the locks of a span deletion have to outlast this leader
		return p.abort(h, reply, op.Attempt, op.Anchor, op.Participants)
	}
	p.Leases.SetTxnIncarnations(writes, h.locksLease)
	if len(deletes) > 0 {
		// This entry commits the transaction. Its span deletions may need several entries, so a Resolve applies the
		// effects, as in the other ranges.
		writes, elsewhere, h = nil, op.Effects, nil
	} else {
		h.link(writes)
	}
	s := &Step{
		Result: eval.Result{Writes: writes, Mutates: true}, Extra: int(op.ExtraRevisions), Holders: exchange.HoldersFromProto(op.Holders),
		Reply: reply, Entry: true, ends: h, drops: p.revokesHere(h), CommitAfter: ids.Revision(op.Floor),
		decides: &outcome{attempt: a, since: p.Clock.Now(), record: &pontoonpb.OutcomeRecord{
			Attempt: op.Attempt, Anchor: op.Anchor, Committed: true, Participants: op.Participants, Effects: elsewhere,
			Shared: op.Shared,
		}},
	}
	s.reports = s.decides
	return s
}

func (p *Participant) evaluateFinish(r *Request, op *pontoonpb.FinishRequest) *Step {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.FinishReply{}
	if s := p.reportOutcome(a, reply); s != nil {
		return s
	}
	h := p.prepared[a]
	if h == nil || h.record.Token != op.Token {
		return unknownStep(reply)
	}
	s := p.abort(h, reply, op.Attempt, op.Anchor, op.Participants)
	if r.aborted {
		return s
	}
	s.Confirm, s.Holders = true, exchange.HoldersFromProto(op.Holders)
	if op.DropLease {
		s.drops = p.revokesHere(h)
	}
	return s
}

// abort returns the step that logs an abort, and releases the locks of h, which may be nil.
func (p *Participant) abort(
	h *preparedTxn, reply proto.Message, a *pontoonpb.Attempt, anchor []byte, participants []*pontoonpb.KeySpan,
) *Step {
	o := &outcome{attempt: wire.AttemptFromProto(a), since: p.Clock.Now(), record: &pontoonpb.OutcomeRecord{
		Attempt: a, Anchor: anchor, Participants: participants,
	}}
	return &Step{Reply: reply, Entry: true, ends: h, decides: o, reports: o}
}

// evaluateQuery responds with the outcome of an attempt. If there is none, it aborts the attempt.
func (p *Participant) evaluateQuery(op *pontoonpb.QueryRequest) *Step {
	a := wire.AttemptFromProto(op.Attempt)
	reply := &pontoonpb.QueryReply{Generation: uint64(p.Worker.Descriptor().Generation)}
	s := p.reportOutcome(a, reply)
	if s == nil {
		participants := op.Participants
		h := p.prepared[a]
		if h != nil && len(h.record.Participants) > 0 {
			participants = h.record.Participants
		}
		p.abortWaiting(a)
		s = p.abort(h, reply, op.Attempt, op.Anchor, participants)
	}
	s.reports.resolved = s.reports.resolved || op.Resolved
	s.queried = wire.SpanFromProto(op.Span)
	return s
}
