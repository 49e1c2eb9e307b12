package participant

import (
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
)

// The pipeline of a busy range delays cleanup steps until its next log entry. This file says which ones it may delay.

// MayDelay reports whether a cleanup step may wait for the next entry. That risks nothing that is acknowledged: the lock
// is logged, and the anchor keeps the outcome until the Resolve has been committed.
func (t *table) MayDelay(op proto.Message) bool {
	switch op := op.(type) {
	case *pontoonpb.ResolveRequest:
		h := t.prepared[wire.AttemptFromProto(op.Attempt)]
		if !op.MayWait || !op.Commit || !h.logged() || h.awaited {
			return false
		}
		// Deletions of spans and revocations of leases can take many entries of their own.
		return len(op.Effects.GetDeletes()) == 0 && h.record.Revoke == nil
	case *pontoonpb.ForgetRequest:
		o := t.outcomes[wire.AttemptFromProto(op.Attempt)]
		return o != nil && o.record.Shared && o.reportedAt.IsZero()
	}
	return false
}

// ReleasesLogged reports whether a Resolve ends a transaction that writes here, unlike one that has only compared or read keys.
func (t *table) ReleasesLogged(op *pontoonpb.ResolveRequest) bool {
	return t.prepared[wire.AttemptFromProto(op.Attempt)].logged()
}

// MayPassDelayed reports whether a request only takes or releases volatile locks, which usually needs no entry. A Prepare that
// would skip a lock may not pass, because the lock's holder may have committed already.
func (t *table) MayPassDelayed(op proto.Message) bool {
	switch op := op.(type) {
	case *pontoonpb.PrepareRequest:
		_, skipped := t.skipContested(wire.AttemptFromProto(op.Attempt), op)
		return op.Volatile && len(skipped) == 0
	case *pontoonpb.ResolveRequest:
		h := t.prepared[wire.AttemptFromProto(op.Attempt)]
		return h != nil && h.volatile
	}
	return false
}

// HurryBatches reports the unresolved batches that keep the range from being Unlocked. Other ranges may be delaying their
// Resolves for longer than a change of this range would wait.
func (p *Participant) HurryBatches() {
	service := p.Node.Transactions()
	if service == nil {
		return
	}
	now := p.Clock.Now()
	for _, o := range p.outcomes {
		if o.record.Shared && !o.resolved && now.Sub(o.hurriedAt) >= expiredRepeat {
			o.hurriedAt = now
			notice := p.unforgotten(o, now)
			notice.Awaited = true
			service.Unforgotten(notice)
		}
	}
}
