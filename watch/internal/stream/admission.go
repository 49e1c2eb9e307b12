package stream

import (
	"slices"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/kvwire"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A response that the transport has cannot be evicted, so a large one needs a lease from the node's outbox. Without one,
// the stream sends a small part of it. If even its first revision is large, the watcher is rewound, and waits as a
// position while the stream's other watchers continue. Waiting makes the node close connections that have stalled.

// admission is a stream's place in the line for the outbox. It has one ticket at a time, and belongs to the sender.
type admission struct {
	party   budget.Party
	handoff *budget.Handoff

	waiting []unadmitted // oldest first
	ticket  *budget.Ticket
	watchID int64 // the watcher that may use ticket
	resumed bool  // the ticket is ready, and its watcher has been resumed
}

// unadmitted is a rewound watcher, with the size of its next revision.
type unadmitted struct {
	c     CatchUp
	bytes int64
}

// ticketOf returns the ticket that a watcher was resumed with, or nil.
func (a *admission) ticketOf(w *Watcher) *budget.Ticket {
	if a.resumed && a.watchID == w.id {
		return a.ticket
	}
	return nil
}

// footprint returns the memory that the response keeps alive until the client has read it.
func (r *response) footprint() (f budget.Footprint) {
	copies := int64(r.st.admission.handoff.Copies)
	for _, ev := range r.events {
		f.Private += event.Overhead + event.FormOverhead
		for _, kv := range [...]*mvccpb.KeyValue{ev.Kv, ev.PrevKv} {
			key, value := kv.GetKey(), kv.GetValue()
			if kvwire.Shares(value) {
				f.Shared = append(f.Shared, value)
				f.Private += (1+copies)*int64(len(key)) + copies*int64(len(value))
			} else {
				f.Private += (1 + copies) * int64(len(key)+len(value))
			}
		}
	}
	return f
}

func (r *response) small() bool { return r.bytes < int64(budget.SmallResponse.Get()) }

// admit takes a lease for the response, and shortens it if memory is short. It returns false if the watcher has to wait.
func (r *response) admit() bool {
	if r.small() {
		return true
	}
	a, outbox := &r.st.admission, r.st.srv.cfg.Outbox
	ticket := a.ticketOf(r.it.w)
	r.lease = outbox.Admit(a.party, r.footprint(), ticket)
	if r.lease != nil {
		return true
	}
	r.shorten()
	if r.small() {
		return true
	}
	r.lease = outbox.Admit(a.party, r.footprint(), ticket)
	return r.lease != nil
}

// shorten keeps the response's first revision, and as many more as leave it small.
func (r *response) shorten() {
	keep, keptBytes, bytes := 0, int64(0), int64(0)
	for i, ev := range r.events {
		bytes += sentSize(r.it.events[i], ev)
		if keep > 0 && bytes >= int64(budget.SmallResponse.Get()) {
			break
		}
		if r.endsRevision(i + 1) {
			keep = i + 1
			keptBytes = bytes
		}
	}
	if keep > 0 {
		r.events = slices.Clone(r.events[:keep])
		r.bytes = keptBytes
	}
}

// awaitLease waits until a response that continues a revision is admitted. Nothing else may be sent meanwhile.
func (r *response) awaitLease() error {
	st, footprint := r.st, r.footprint()
	for r.lease == nil {
		ticket := st.srv.cfg.Outbox.Wait(st.admission.party, footprint.Bytes(), st.WakeUp)
		err := st.awaitTicket(ticket)
		if err == nil {
			r.lease = st.srv.cfg.Outbox.Admit(st.admission.party, footprint, ticket)
		}
		ticket.Close()
		if err != nil {
			return err
		}
	}
	return nil
}

func (st *Stream) awaitTicket(ticket *budget.Ticket) error {
	for {
		if ready, closed := ticket.State(); ready || closed {
			return nil
		}
		select {
		case <-st.wake: // taking this wake-up is safe: the sender checks all its work afterwards
		case <-st.ctx.Done():
			return st.ctx.Err()
		}
	}
}

// awaitMemory drops an item and all later ones of its watcher, until the outbox has room for a response of that size.
func (st *Stream) awaitMemory(it *item, bytes int64) {
	f := st.rewind(it.w, it.first())
	if f.next == nil {
		return
	}
	st.srv.cfg.Metrics.Evictions.Inc()
	c := f.handOver()
	c.Watcher().SetState(behind)
	a := &st.admission
	a.ticketOf(c.Watcher()).Close() // it was too small
	if len(a.waiting) == cap(a.waiting) {
		a.forgetCanceled()
	}
	a.waiting = append(a.waiting, unadmitted{c: c, bytes: bytes})
}

func (a *admission) forgetCanceled() {
	a.waiting = slices.DeleteFunc(a.waiting, func(u unadmitted) bool {
		canceled := u.c.Watcher().canceled()
		if canceled {
			u.c.Done()
		}
		return canceled
	})
}

// forgetUselessTicket drops a ticket that was used or has expired, or whose watcher is canceled. The latter would keep its
// memory from others until it expires, and make the node close connections for a response that is never sent.
func (st *Stream) forgetUselessTicket() {
	a := &st.admission
	if a.ticket == nil {
		return
	}
	st.mu.Lock()
	w := st.mu.watchers[a.watchID]
	canceled := w == nil || w.state >= dead
	st.mu.Unlock()
	if _, closed := a.ticket.State(); closed || canceled {
		a.ticket.Close()
		a.ticket = nil
	}
}

// checkAdmission takes a ticket for the watcher that has waited longest. Once that is ready, it resumes all waiting
// watchers, because the others may fit too. If they do not, they come back.
func (st *Stream) checkAdmission() {
	a := &st.admission
	st.forgetUselessTicket()
	if a.ticket == nil {
		a.forgetCanceled()
	}
	if len(a.waiting) == 0 {
		return
	}
	if a.ticket == nil {
		first := a.waiting[0]
		a.ticket = st.srv.cfg.Outbox.Wait(a.party, first.bytes, st.WakeUp)
		a.watchID = first.c.Watcher().id
		a.resumed = false
	}
	if ready, _ := a.ticket.State(); !ready || a.resumed {
		return
	}
	a.resumed = true
	for _, u := range a.waiting {
		u.c.Schedule()
	}
	a.waiting = nil
}

// close leaves the line.
func (a *admission) close() {
	a.ticket.Close()
	for _, u := range a.waiting {
		u.c.Done()
	}
}
