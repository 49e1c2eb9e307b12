package participant

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/leasestate"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
	"github.com/pontoon-kv/pontoon/storage"
)

// Ranges with user keys take part in the transactions that attach keys to a lease or revoke it. If a lease has keys in
// only one range, its revocation is a single RevokeHere request to that range.

// A lease can have millions of keys, so no step handles more than a page of them. Its locks do not list them
// either: a span lock is narrowed to the keys of the lease, and other requests in that span continue.
const (
	// A revocation within Limits.LeaseKeys and leaseBytesMax locks the keys individually, and deletes them in one
	// entry. The entry has each key twice, for the tombstone and for the index, and may write 4 MiB.
	leaseBytesMax = 2 << 20
)

// The limits of one page of a key listing.
var leasePageKeys = threshold.New("participant.leasePageKeys", 16384, 2)

const leasePageBytes = 2 << 20

// leaseLock returns the lock of a lease. Its key is the system key of the lease's record, which no request to a
// range with user keys can touch.
func leaseLock(id int64, exclusive bool) locktable.Lock {
	key := ids.LeaseKey(id)
	return locktable.Lock{Span: ids.Span{Start: key, End: ids.Next(key)}, Exclusive: exclusive}
}

func isLeaseLock(l locktable.Lock) bool { return l.Span.Start[0] == ids.SpaceSystem }

func (h *preparedTxn) locksLease(id int64) bool {
	return h.holds(leaseLock(id, false).Span, isLeaseLock)
}

// revokedKeys returns the keys that the span lock of a revocation is narrowed to. It returns nil for other
// transactions, whose name is nil.
func (p *Participant) revokedKeys(name *pontoonpb.LeaseName) locktable.LeaseKeys {
	if name == nil {
		return nil
	}
	return p.Leases.KeysOf(name.Id, name.Incarnation)
}

// AwaitLeases makes a request wait until this range is registered with the missing leases, or they are known not to
// exist. keys is as for leasestate.Waits.Add.
func (p *Participant) AwaitLeases(r *Request, missing []int64, keys ...ids.Span) {
	if r.waited {
		p.locks.Wake()
	}
	p.LeaseWaits.Add(&r.Request, missing, keys...)
}

// evaluateAttach stores a registration that the lease's range has confirmed, unless a revocation has voided it.
func (p *Participant) evaluateAttach(r *Request, op *pontoonpb.AttachRequest) *Step {
	g := p.LeaseWaits.Attach(&r.Request, op)
	if g == nil {
		p.finish(r, nil, nil)
		return nil
	}
	return &Step{Entry: true, attaches: g}
}

// leasePart is the part of a Prepare that concerns leases, after its evaluation.
type leasePart struct {
	absent   []int64                // leases to attach keys to that do not exist
	attached []*pontoonpb.LeaseName // those that exist
	revoked  *pontoonpb.Observation // the keys to delete
	locks    []*pontoonpb.TxnLock   // on leases and on those keys
}

// evaluateLeasePart evaluates the part of a Prepare that concerns leases. If ok is false, the Prepare waits
// for a registration. h is the attempt if it is prepared already, and nil otherwise.
func (p *Participant) evaluateLeasePart(
	r *Request, op *pontoonpb.PrepareRequest, h *preparedTxn,
) (part leasePart, ok bool) {
	switch {
	case op.Revoke != nil:
		return p.revocation(op.Revoke, wire.SpanFromProto(op.RevokeSpan)), true
	case len(op.Attach) == 0:
		return part, true
	}
	var all ids.Span
	for _, s := range exclusiveSpans(op.Locks) {
		all = ids.Hull(all, s)
	}
	var missing []int64
	var spans []ids.Span
	for i, id := range op.Attach {
		keys := all
		if i < len(op.AttachSpans) {
			keys = wire.SpanFromProto(op.AttachSpans[i])
		}
		switch {
		case h != nil && h.locksLease(id):
		case h != nil, !p.Node.HasLeases(), r.Absent(id):
			part.absent = append(part.absent, id)
			continue
		case p.Leases.Registered(id, keys) == nil:
			missing, spans = append(missing, id), append(spans, keys)
			continue
		}
		part.locks = append(part.locks, lockToProto(leaseLock(id, false)))
		part.attached = append(part.attached, p.Leases.Names(id)...)
	}
	if len(missing) > 0 {
		p.AwaitLeases(r, missing, spans...)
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

func lockToProto(l locktable.Lock) *pontoonpb.TxnLock {
	return &pontoonpb.TxnLock{Span: wire.SpanToProto(l.Span), Exclusive: l.Exclusive}
}

// revocation returns what the revocation of a lease would now lock and delete in a span. It also voids the
// registration of the lease that is in flight, if any.
func (p *Participant) revocation(name *pontoonpb.LeaseName, span ids.Span) (part leasePart) {
	p.LeaseWaits.Void(name.Id)
	attached := p.Leases.KeysOf(name.Id, name.Incarnation).In(span)
	part.revoked = &pontoonpb.Observation{Count: attached.Count()}
	part.locks = []*pontoonpb.TxnLock{lockToProto(leaseLock(name.Id, true))}
	keys, more := attached.Page(p.Node.Limits().LeaseKeys, leaseBytesMax)
	if more || len(keys) == 1 && len(keys[0]) > leaseBytesMax {
		part.locks = append(part.locks, lockToProto(locktable.Lock{Span: span, Exclusive: true}))
		return part
	}
	for _, key := range keys {
		part.revoked.Records = append(part.revoked.Records, &pontoonpb.Record{Key: key, Lease: name.Id})
		part.locks = append(part.locks, lockToProto(locktable.Lock{Span: ids.Span{Start: key, End: ids.Next(key)}, Exclusive: true}))
	}
	return part
}

// revokesHere returns the registrations that are removed when an attempt's revocation has ended here.
func (p *Participant) revokesHere(h *preparedTxn) []*leasestate.Registration {
	if h == nil || h.record.Revoke == nil {
		return nil
	}
	return p.Leases.Registrations(h.record.Revoke)
}

// stepWaits is MustWait for a step that waits for locks but holds none. only narrows its span locks, if set.
func (p *Participant) stepWaits(r *Request, locks []*pontoonpb.TxnLock, only locktable.LeaseKeys) bool {
	r.waiter.Locks, r.waiter.Only = locksFromProto(locks), only
	return p.plainWaits(r)
}

// evaluateRevokeHere deletes the keys of a lease that has keys only in this range. If they do not fit into one entry,
// it responds with Many, and the caller uses a transaction.
func (p *Participant) evaluateRevokeHere(env *eval.Env, r *Request, op *pontoonpb.RevokeHereRequest) *Step {
	name := &pontoonpb.LeaseName{Id: op.Id, Incarnation: op.Incarnation}
	part := p.revocation(name, wire.SpanFromProto(op.Span))
	if part.revoked.Count > int64(len(part.revoked.Records)) {
		p.locks.Wake()
		p.finish(r, &pontoonpb.RevokeHereReply{Many: true}, nil)
		return nil
	}
	if p.stepWaits(r, part.locks, nil) {
		return nil
	}
	s := &Step{Reply: &pontoonpb.RevokeHereReply{Deleted: part.revoked.Count}, drops: p.Leases.Registrations(name)}
	for i, rec := range part.revoked.Records {
		s.Result.Writes = append(s.Result.Writes, eval.Write{
			Key: rec.Key, PrevLease: op.Id, Version: storage.Version{Mod: env.Self, Tombstone: true, Op: uint32(i)},
		})
	}
	s.Result.Mutates = len(s.Result.Writes) > 0
	// Even an empty entry is needed. A newer leader may have a registration in flight, and the sequencer confirms this
	// one until it hears from that leader.
	s.Entry, s.Confirm = true, !s.Result.Mutates
	return s
}

// evaluateLeaseKeys lists a page of a lease's keys. It waits for locks, because a client may already have seen the
// outcome of a transaction on these keys.
func (p *Participant) evaluateLeaseKeys(r *Request, op *pontoonpb.LeaseKeysRequest) *Step {
	keys, span := p.Leases.KeysOf(op.Id, op.Incarnation), wire.SpanFromProto(op.Span)
	// The exclusive lock conflicts with requests that attach keys.
	locks := []*pontoonpb.TxnLock{lockToProto(leaseLock(op.Id, true))}
	if keys.Overlaps(span) { // the lock table would not narrow a span of one key
		locks = append(locks, &pontoonpb.TxnLock{Span: op.Span})
	}
	if p.stepWaits(r, locks, keys) {
		return nil
	}
	reply := &pontoonpb.LeaseKeysReply{}
	reply.Keys, reply.More = keys.In(span).Page(leasePageKeys.Get(), leasePageBytes)
	return &Step{Reply: reply, Confirm: true}
}

// firstKey returns the first user key of a list of locks, or nil if there is none.
func firstKey(locks []locktable.Lock) (first []byte) {
	for i := range locks {
		if start := locks[i].Span.Start; !isLeaseLock(locks[i]) && (first == nil || bytes.Compare(start, first) < 0) {
			first = start
		}
	}
	return first
}
