package pipeline

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/storage"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The steps of leases in ranges with user keys. These ranges take part in transactions that attach keys or
// revoke a lease. If a lease has keys in one range only, its revocation is a single request to that range.

// leasePart is the part of a Prepare that concerns leases, after its evaluation.
type leasePart struct {
	absent  []int64                // leases to attach keys to that do not exist
	revoked *pontoonpb.Observation // the keys to delete
	locks   []*pontoonpb.TxnLock   // on leases and on those keys
}

// evaluateLeasePart evaluates the part of a Prepare that concerns leases. If ok is false, the Prepare waits
// for a registration. h is the attempt if it is prepared already, and nil otherwise.
func (pl *Pipeline) evaluateLeasePart(
	p *Proposal, op *pontoonpb.PrepareRequest, h *preparedTxn,
) (part leasePart, ok bool) {
	switch {
	case op.Revoke != nil:
		return pl.revocation(op.Revoke, wire.SpanFromProto(op.RevokeSpan)), true
	case len(op.Attach) == 0:
		return part, true
	}
	var missing []int64
	var all ids.Span
	spans := exclusiveSpans(op.Locks)
	for _, s := range spans {
		all = hull(all, s)
	}
	for _, id := range op.Attach {
		switch {
		case h != nil && h.locksLease(id):
		case h != nil, pl.deps.Leases == nil, slices.Contains(p.absentLeases(), id):
			part.absent = append(part.absent, id)
			continue
		case pl.leases.registered(id, spans...) == nil:
			missing = append(missing, id)
			continue
		}
		part.locks = append(part.locks, lockToProto(leaseLock(id, false)))
	}
	if len(missing) > 0 {
		pl.parked.add(p, missing, all)
	}
	return part, len(missing) == 0
}

// with returns a Prepare's own locks, and those of this part.
func (part *leasePart) with(locks []*pontoonpb.TxnLock) []*pontoonpb.TxnLock {
	return append(slices.Clip(locks), part.locks...)
}

func exclusiveSpans(locks []*pontoonpb.TxnLock) (out []ids.Span) {
	for _, l := range locks {
		if l.Exclusive {
			out = append(out, wire.SpanFromProto(l.Span))
		}
	}
	return out
}

func lockToProto(l lock) *pontoonpb.TxnLock {
	return &pontoonpb.TxnLock{Span: wire.SpanToProto(l.span), Exclusive: l.exclusive}
}

// revocation returns what the revocation of a lease locks and deletes in a span, as of now. With this, the
// revocation passes the pipeline: registrations that are under way become void.
func (pl *Pipeline) revocation(name *pontoonpb.LeaseName, span ids.Span) (part leasePart) {
	pl.parked.revokePasses(name.Id)
	attached := revokedKeys(pl, name).in(span)
	part.revoked = &pontoonpb.Observation{Count: attached.Count()}
	part.locks = []*pontoonpb.TxnLock{lockToProto(leaseLock(name.Id, true))}
	keys, more := attached.Page(pl.deps.LeaseKeys, leaseBytesMax)
	if more || len(keys) == 1 && len(keys[0]) > leaseBytesMax {
		part.locks = append(part.locks, lockToProto(lock{span: span, exclusive: true}))
		return part
	}
	for _, key := range keys {
		part.revoked.Records = append(part.revoked.Records, &pontoonpb.Record{Key: key, Lease: name.Id})
		part.locks = append(part.locks, lockToProto(lock{span: ids.Span{Start: key, End: ids.Next(key)}, exclusive: true}))
	}
	return part
}

// revokesHere returns the registrations that are removed when an attempt's revocation has ended here.
func (pl *Pipeline) revokesHere(h *preparedTxn) []*registration {
	if h == nil || h.record.Revoke == nil {
		return nil
	}
	return pl.leases.registrations(h.record.Revoke)
}

// plainWaiter returns the waiter of a step that waits for locks but holds none, like a request of one range.
func (pl *Pipeline) plainWaiter(t *txnTable, p *Proposal, locks []*pontoonpb.TxnLock) *waiter {
	w := p.waiter
	if w == nil {
		t.serial++
		w = &waiter{p: p, party: party{age: ids.Age{Revision: pl.deps.Sequencer.Current(), Node: ^ids.NodeID(0), Seq: t.serial}}}
	}
	w.locks = locksFromProto(locks)
	return w
}

// evaluateRevokeHere deletes the keys of a lease that has keys in this range only. It returns false if the
// step waits for locks or is answered already.
func (pl *Pipeline) evaluateRevokeHere(
	t *txnTable, env *eval.Env, it *item, op *pontoonpb.RevokeHereRequest,
) (admit bool) {
	name := &pontoonpb.LeaseName{Id: op.Id, Incarnation: op.Incarnation}
	part := pl.revocation(name, wire.SpanFromProto(op.Span))
	if part.revoked.Count > int64(len(part.revoked.Records)) {
		t.locks.freed = true // younger waiters may have waited for it
		pl.finish(it.p, &pontoonpb.RevokeHereReply{Many: true}, nil)
		return false
	}
	if w := pl.plainWaiter(t, it.p, part.locks); t.locks.blocked(&w.party) {
		pl.wait(t, w)
		return false
	}
	it.step = &step{reply: &pontoonpb.RevokeHereReply{Deleted: part.revoked.Count}, drops: pl.leases.registrations(name)}
	for i, rec := range part.revoked.Records {
		it.result.Writes = append(it.result.Writes, eval.Write{
			Key: rec.Key, PrevLease: op.Id, Version: storage.Version{Mod: env.Self, Tombstone: true, Op: uint32(i)},
		})
	}
	it.result.Mutates = len(it.result.Writes) > 0
	it.step.entry, it.step.confirm = len(it.step.drops) > 0 || it.result.Mutates, !it.result.Mutates
	return true
}

// unpagedBytesMax bounds the keys in a reply to an earlier release, which cannot ask for further pages.
const unpagedBytesMax = 8 << 20

var errLeaseKeysTooMany = status.Error(codes.ResourceExhausted,
	"pontoon: the lease has more than 8 MiB of keys in one range: send the request to an upgraded node")

// evaluateLeaseKeys lists a page of a lease's keys. It returns false if the step waits for locks or is answered
// already. It waits because clients may already know, from elsewhere, what a transaction has decided about
// the keys.
func (pl *Pipeline) evaluateLeaseKeys(t *txnTable, it *item, op *pontoonpb.LeaseKeysRequest) (admit bool) {
	keys, span := keysOf(pl, op.Id, op.Incarnation), wire.SpanFromProto(op.Span)
	// The exclusive lock conflicts with requests that attach keys.
	w := pl.plainWaiter(t, it.p, []*pontoonpb.TxnLock{lockToProto(leaseLock(op.Id, true)), {Span: op.Span}})
	if w.only = keys; t.locks.blocked(&w.party) {
		pl.wait(t, w)
		return false
	}
	reply := &pontoonpb.LeaseKeysReply{}
	if op.Paged {
		reply.Keys, reply.More = keys.in(span).Page(leasePageKeys, leasePageBytes)
	} else if reply.Keys, reply.More = keys.in(span).Page(unpagedBytesMax/8, unpagedBytesMax); reply.More {
		pl.finish(it.p, nil, errLeaseKeysTooMany)
		return false
	}
	it.step = &step{reply: reply, confirm: true}
	return true
}

// numberLease completes the answer of a step that concerns leases. current is the revision that it reports,
// unless the step deletes keys.
func (s *step) numberLease(pl *Pipeline, it *item, current ids.Revision) {
	switch reply := s.reply.(type) {
	case *pontoonpb.RevokeHereReply:
		if reply.Revision = int64(current); it.result.Mutates {
			reply.Revision = int64(pl.revision(provisional(it.seq)))
		}
	case *pontoonpb.LeaseKeysReply:
		reply.Revision = int64(current)
	case *pontoonpb.GrantLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.LeaseBatchReply:
		for _, g := range reply.Grants {
			g.Revision = int64(current)
		}
	case *pontoonpb.MarkLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.DropLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.RenewLeasesReply:
		reply.Revision = int64(current)
	case *pontoonpb.LookupLeaseReply:
		reply.Revision = int64(current)
	case *pontoonpb.ListLeasesReply:
		reply.Revision = int64(current)
	}
}

// doLease applies a step to the tables of leases.
func (pl *Pipeline) doLease(s *step) {
	if g := s.attaches; g != nil {
		pl.leaseTable().add(g)
	}
	for _, g := range s.drops {
		pl.leases.remove(g)
	}
	if s.record != nil {
		pl.records.do(s.record)
	}
}

// undoLease is the inverse of doLease.
func (pl *Pipeline) undoLease(s *step) {
	if s.record != nil {
		pl.records.undo(s.record)
	}
	for _, c := range slices.Backward(s.records) {
		pl.records.undo(c)
	}
	for _, g := range s.drops {
		pl.leaseTable().add(g)
	}
	if g := s.attaches; g != nil {
		pl.leases.remove(g)
		// The registration is in the queue again, and a revocation may come before it.
		if !pl.parked.track(s.question) {
			s.question.void = true
		}
	}
}

// writeLease adds a step's changes of leases to its entry.
func (s *step) writeLease(ws *storage.WriteSet) {
	if g := s.attaches; g != nil {
		ws.PutKeyed(storage.KeyedLease, g.at, g.suffix(), mustMarshal(&pontoonpb.LeaseRegistration{
			Id: g.id, Incarnation: g.incarnation, Span: wire.SpanToProto(g.span),
		}))
	}
	for _, g := range s.drops {
		ws.DeleteKeyed(storage.KeyedLease, g.at, g.suffix())
	}
	if s.record != nil {
		s.record.write(ws)
	}
	for _, c := range s.records {
		c.write(ws)
	}
}

// firstKey returns the first user key of a list of locks, or nil if there is none.
func firstKey(locks []lock) (first []byte) {
	for i := range locks {
		if start := locks[i].span.Start; !locks[i].isLeaseLock() && (first == nil || bytes.Compare(start, first) < 0) {
			first = start
		}
	}
	return first
}
