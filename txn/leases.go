package txn

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"google.golang.org/protobuf/proto"
)

// This file has the leases of transactions: which leases a request names, and which of them exist. A
// revocation over several ranges is a transaction too. It deletes the keys that the ranges find attached.

// attach notes in each part the leases to which the request may attach the part's keys.
func (t *transaction) attach(parts []*part) {
	type partLease struct {
		part  *part
		lease int64
	}
	positions := map[partLease]int{} // in part.attach
	for _, at := range t.attachments {
		p := parts[sort.Search(len(parts)-1, func(i int) bool { return bytes.Compare(at.Key, parts[i].span.End) < 0 })]
		key := keySpan(at.Key)
		if i, ok := positions[partLease{p, at.Lease}]; ok {
			p.leased[i] = ids.Hull(p.leased[i], key)
		} else {
			positions[partLease{p, at.Lease}] = len(p.attach)
			p.attach, p.leased = append(p.attach, at.Lease), append(p.leased, key)
		}
	}
}

var errLeaseGranted = errors.New("a lease was granted or revoked between two participants' responses")

// findLeases collects from the participants which leases do not exist. It returns false if they disagree.
func (a *attempt) findLeases() (agreed bool) {
	t := a.t
	var exist []int64
	t.absent, t.attached = nil, nil
	for _, p := range a.parts {
		t.attached = append(t.attached, p.reply.GetAttached()...)
		absentHere := slices.Sorted(slices.Values(p.reply.NoLease))
		for _, id := range p.attach {
			if containsSorted(absentHere, id) {
				t.absent = append(t.absent, id)
			} else {
				exist = append(exist, id)
			}
		}
	}
	slices.Sort(t.absent)
	slices.SortFunc(t.attached, func(a, b *pontoonpb.LeaseName) int { return cmp.Compare(a.Id, b.Id) })
	return !slices.ContainsFunc(exist, func(id int64) bool { return containsSorted(t.absent, id) })
}

func containsSorted(leases []int64, id int64) bool {
	_, found := slices.BinarySearch(leases, id)
	return found
}

// leaseExists reports whether a request with the given pins may attach keys to a lease in the current attempt.
func (t *transaction) leaseExists(id int64, pins leaseowner.Pins) bool {
	if containsSorted(t.absent, id) || pins.Hides(id) {
		return false
	}
	i, _ := slices.BinarySearchFunc(t.attached, id, func(n *pontoonpb.LeaseName, id int64) int { return cmp.Compare(n.Id, id) })
	for ; i < len(t.attached) && t.attached[i].Id == id; i++ {
		if !pins.Allows(id, t.attached[i].Incarnation) {
			return false
		}
	}
	return true
}

func leaseString(id int64) string { return fmt.Sprintf("%016x", uint64(id)) }

// Revoke deletes every key in the spans that is attached to a lease, at one revision. It also drops the
// lease's registrations there. The lease's record must be marked before, so that no key can be attached
// meanwhile.
//
// Revoke is idempotent: work that is done is not repeated, and work that may not be done is repeated until it
// is done or ctx ends. If deleted is 0, revision is that of an exchange that began after the call.
//
// Errors: *ids.UnavailableError or ctx's. The call may still have had its effect, and should be repeated.
func (s *Service) Revoke(
	ctx context.Context, lease int64, incarnation uint64, spans []ids.Span,
) (revision ids.Revision, deleted int64, err error) {
	if !s.work.Enter() {
		return 0, 0, &ids.UnavailableError{Reason: "shutting down"}
	}
	defer s.work.Leave()
	prepare, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.stop, cancel)()
	t := &transaction{s: s, floor: -1, revoke: &pontoonpb.LeaseName{Id: lease, Incarnation: incarnation}}
	t.timing.begun = time.Now()
	if err := t.admit(ctx, prepare); err != nil {
		return 0, 0, err
	}
	defer t.release()
	for n := uint32(0); ; n++ {
		e := t.tryRevoke(ctx, prepare, n, spans)
		var unknown *ids.AmbiguousError
		if !e.retry && !errors.As(e.err, &unknown) {
			return e.revision, e.deleted, e.err
		}
		s.metrics.retries.Inc()
		if e.refused {
			s.metrics.conflicts.Inc()
		}
		if prepare.Err() != nil || !clock.Sleep(prepare, pause(n)) || t.awaitRanges(prepare, spans) != nil {
			return 0, 0, t.timeUp(ctx, e.err)
		}
	}
}

// tryRevoke makes one attempt. If all spans lie in one range, one entry there is enough, unless the work is
// too large for it.
func (t *transaction) tryRevoke(ctx, prepare context.Context, n uint32, spans []ids.Span) attemptResult {
	parts, err := layOutSpans(prepare, t.s.net, spans)
	if err != nil {
		return attemptResult{err: err, retry: true}
	}
	switch len(parts) {
	case 0:
		current, _, err := t.s.net.Confirm(prepare)
		return attemptResult{revision: current, err: err, retry: err != nil}
	case 1:
		req := &pontoonpb.RevokeHereRequest{
			Id: t.revoke.Id, Incarnation: t.revoke.Incarnation, Span: wire.SpanToProto(parts[0].span),
		}
		var reply pontoonpb.RevokeHereReply
		err := t.s.net.Step(prepare, parts[0].span.Start, pontoonpb.RangeCall_REVOKE_HERE, req, &reply, true)
		if err == nil && reply.Many {
			break
		}
		return attemptResult{revision: ids.Revision(reply.Revision), deleted: reply.Deleted, err: err, retry: err != nil && !isFinal(err)}
	}
	return t.attempt(ctx, prepare, n, parts)
}

// layOutSpans splits spans at the bounds of the ranges that hold them. Each range gets one part, with the
// smallest span that covers its share.
func layOutSpans(ctx context.Context, net Net, spans []ids.Span) ([]*part, error) {
	var l layout
	for _, span := range spans {
		err := l.cut(ctx, net, span, func(p *part, s ids.Span) { p.span = ids.Hull(p.span, s) })
		if err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(l.parts, func(p *part) bool { return p.span.Start == nil }), nil
}

// revocation returns the deletes of all keys that the participants found, in key order.
func (a *attempt) revocation() (r eval.Result) {
	op, named := uint32(0), 0
	for _, p := range a.parts {
		found, n := p.reply.Revoked.GetRecords(), p.reply.Revoked.GetCount()
		if n == 0 {
			continue
		}
		r.Mutates = true
		p.effects = &pontoonpb.Effects{Span: wire.SpanToProto(p.span)}
		for _, rec := range found {
			named += 2*len(rec.Key) + 32 // the key is stored twice: in the tombstone and in the lease index
		}
		if int64(len(found)) < n || named > writesBytesMax { // too many to name each key
			p.effects.Deletes = []*pontoonpb.SpanDelete{{Span: p.effects.Span, Op: op, Count: n, Lease: a.t.revoke}}
			op += uint32(n)
			continue
		}
		for _, rec := range found {
			p.effects.Writes = append(p.effects.Writes,
				&pontoonpb.TxnWrite{Key: rec.Key, Op: op, Tombstone: true, PrevLease: a.t.revoke.Id})
			op++
		}
	}
	return r
}

// revoked is the number of keys that a revocation deletes.
func (a *attempt) revoked() (n int64) {
	for _, p := range a.parts {
		n += p.reply.Revoked.GetCount()
	}
	return n
}

// dropLease ends an attempt that found no keys. The anchor has confirmed that all locks were held at one
// revision, so the registrations are removed with the locks. If a lock was lost before, a key may have been
// attached since. Then the whole revocation has to be repeated.
func (a *attempt) dropLease(work context.Context, revision ids.Revision) attemptResult {
	var missed atomic.Bool
	replies := make([]pontoonpb.ResolveReply, len(a.parts))
	a.send(work, prepareTimeout, multicall.Round{
		Kind: pontoonpb.RangeCall_RESOLVE, Idempotent: true, N: len(a.parts),
		Step: func(i int) (key []byte, req, reply proto.Message) {
			p := a.parts[i]
			if p != a.anchor {
				req = &pontoonpb.ResolveRequest{Attempt: wire.AttemptToProto(a.id), Span: wire.SpanToProto(p.span), DropLease: true}
			}
			return p.span.Start, req, &replies[i]
		},
		Done: func(_ context.Context, i int, err error) {
			if a.parts[i].ended = err == nil; err != nil || !replies[i].Dropped {
				missed.Store(true)
			}
		},
	})
	if missed.Load() {
		return attemptResult{err: errors.New("a participant may have attached keys again"), retry: true}
	}
	return attemptResult{revision: revision}
}
