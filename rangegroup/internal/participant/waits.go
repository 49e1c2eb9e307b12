package participant

import (
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/locktable"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const reasonYielded = "an older transaction waits for it"

// LocksIdle reports whether no lock is held or awaited, so that a request can skip MustWait.
func (p *Participant) LocksIdle() bool { return p.locks.Idle() }

// HasWaiters reports whether a request is waiting for locks.
func (p *Participant) HasWaiters() bool { return len(p.locks.Waiters()) > 0 }

// MustWait reports whether a client's single-range request conflicts with a transaction. If so, it waits here until
// Grant returns it.
func (p *Participant) MustWait(r *Request) bool {
	if !r.waited {
		r.waiter.Locks = appendLeaseLocks(plainLocks(r.Op), r.Op)
	}
	return p.plainWaits(r)
}

// plainWaits is MustWait for a request whose locks are set.
func (p *Participant) plainWaits(r *Request) bool {
	if !r.waited {
		p.serial++
		// At equal revisions, transactions count as older: no request elsewhere waits for a single-range request.
		r.waiter.Request, r.waiter.Age = r, ids.Age{Revision: p.Node.Current(), Node: ^ids.NodeID(0), Seq: p.serial}
	}
	if !p.locks.Blocked(&r.waiter.Party) {
		return false
	}
	p.wait(r)
	return true
}

// plainLocks returns the locks that a request of one range would take, if it had to. It waits for conflicting
// ones.
func plainLocks(op proto.Message) (ls []locktable.Lock) {
	switch op := op.(type) {
	case *pb.PutRequest:
		return []locktable.Lock{{Span: eval.PutSpan(op), Exclusive: true}}
	case *pb.DeleteRangeRequest:
		return []locktable.Lock{{Span: eval.DeleteSpan(op), Exclusive: true}}
	case *pb.TxnRequest:
		spans := eval.TxnSpans(op)
		for _, s := range spans.Reads {
			ls = append(ls, locktable.Lock{Span: s})
		}
		for _, s := range spans.Writes {
			ls = append(ls, locktable.Lock{Span: s, Exclusive: true})
		}
	}
	return ls
}

// appendLeaseLocks appends the locks of the leases that a request names.
func appendLeaseLocks(ls []locktable.Lock, op proto.Message) []locktable.Lock {
	attachments := eval.Attachments(op)
	slices.SortFunc(attachments, func(a, b eval.Attachment) int { return cmp.Compare(a.Lease, b.Lease) })
	for _, a := range slices.CompactFunc(attachments, func(a, b eval.Attachment) bool { return a.Lease == b.Lease }) {
		ls = append(ls, leaseLock(a.Lease, false))
	}
	return ls
}

// wait makes a request wait for locks, outside the pipeline.
func (p *Participant) wait(r *Request) {
	now := p.Clock.Now()
	if !r.waited {
		r.waited, r.since = true, now
		p.Metrics.LockWaits.Inc()
	}
	p.locks.Wait(&r.waiter)
	p.wound(r, now)
	p.checkBy(now.Add(woundRepeat))
}

// Grant returns the requests that no longer have to wait for locks, oldest first. They must be evaluated next.
func (p *Participant) Grant() (granted []*Request) {
	if !p.locks.GrantDue() {
		return nil
	}
	for _, w := range p.locks.Grant() {
		granted = append(granted, w.Request)
	}
	return granted
}

// wound notifies the younger holders that block a request.
func (p *Participant) wound(r *Request, now time.Time) {
	r.woundedAt = now
	service := p.Node.Transactions()
	if service == nil {
		return
	}
	p.locks.Wounded(&r.waiter.Party, func(a ids.Attempt) {
		p.Metrics.Wounds.Inc()
		service.Wound(a)
	})
}

// Yield rejects an attempt's waiting Prepare, because an older transaction waits for locks that the attempt holds
// elsewhere. Its Prepares that are still queued are rejected if they have to wait later, so that a slow range needs
// no second Yield. If the attempt has its locks here, its Resolve will not be delayed.
func (p *Participant) Yield(a ids.Attempt, queued []*Request) {
	if h := p.prepared[a]; h != nil {
		h.awaited = true
	}
	p.rejectWaiting(a, reasonYielded)
	for _, r := range queued {
		r.yields = true
	}
}

// RejectQueued rejects a Prepare that was taken out of the queue, because the range or its leadership is moving.
func (p *Participant) RejectQueued(r *Request) {
	p.Metrics.Rejected.Inc()
	if r.waited {
		p.locks.Wake()
	}
	p.finish(r, &pontoonpb.PrepareReply{Refused: true, Reason: "the range, or its leadership, is on its way elsewhere"}, nil)
}

// RejectWaitingPrepares rejects the Prepares that wait for locks, because the range is about to change.
func (p *Participant) RejectWaitingPrepares() {
	for _, w := range p.locks.Leave(func(w *waiter) bool { return !w.Plain() && w.Request.IsPrepare() }) {
		p.rejectWaiter(w, "the range is about to change")
	}
}

// rejectWaiting rejects an attempt's Prepare if it waits for locks or for leases.
func (p *Participant) rejectWaiting(a ids.Attempt, reason string) {
	for _, w := range p.locks.Leave(func(w *waiter) bool { return w.Attempt == a }) {
		p.rejectWaiter(w, reason)
	}
	p.LeaseWaits.RejectPrepare(a, reason)
}

// abortWaiting is rejectWaiting for an attempt that has ended. Its Prepare may also be waiting for the disk.
func (p *Participant) abortWaiting(a ids.Attempt) {
	p.rejectWaiting(a, "it was aborted")
	for _, r := range p.Reads.Prepares(a) {
		r.aborted = true
	}
}

// rejectWaiter rejects a request that will not get its locks.
func (p *Participant) rejectWaiter(w *waiter, reason string) {
	if w.Plain() {
		p.finish(w.Request, nil, &ids.NotAppendedError{Range: p.id, Reason: "waited too long for a transaction's locks"})
		return
	}
	p.Metrics.Rejected.Inc()
	p.finish(w.Request, &pontoonpb.PrepareReply{Refused: true, Reason: reason, Waited: true}, nil)
}
