package pipeline

import (
	"container/list"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/participant"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/prefetch"
	"github.com/pontoon-kv/pontoon/rangegroup/request"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// fetcher has the requests that carry their own reads, because the disk is cold. See package prefetch.
//
// Such a request stays outside the queue until its keys are read. It has had no effect yet, so others may overtake it
// as they could in the network. It keeps its reads while it waits for locks or leases, so that it does not lose its turn.
type fetcher struct {
	pl       *Pipeline
	table    prefetch.Table
	reader   prefetch.Reader // of the request that is being evaluated
	carriers list.List       // of *Proposal
}

// carried is the reads of one request.
type carried struct {
	set     *prefetch.Set
	element *list.Element // of fetcher.carriers
	reading bool
}

// fetches reports whether a request's keys can be read in advance. Of the other kinds, only span deletions read any.
func (p *Proposal) fetches() bool {
	return p.Kind.Class == request.Plain || p.Kind.Call == pontoonpb.RangeCall_PREPARE
}

// submit queues a new request, after its reads if they are cold.
func (f *fetcher) submit(p *Proposal) {
	if f.table.Disk.Cold() && f.pl.ready && p.fetches() {
		f.fetch(p, prefetch.Plan(p.Op, false))
	} else {
		f.pl.queue.add(p)
	}
}

// begin sets up the reader for the evaluation of a request.
func (f *fetcher) begin(p *Proposal, view *storage.View) {
	f.reader = prefetch.Reader{View: view}
	if p.fetches() {
		f.reader.Disk = f.table.Disk
	}
	if p.carried != nil {
		f.reader.Set = p.carried.set
	}
}

// end follows the evaluation of a request that has left the queue. If that ran into a cold read, it fetches the keys.
func (f *fetcher) end(p *Proposal, admitted bool) {
	if admitted {
		f.release(p)
	} else if f.reader.Missed {
		f.pl.txns.Postponed(p.request)
		f.fetch(p, prefetch.Plan(p.Op, true))
	}
	f.reader.Set = nil
}

// fetch queues a request after the reads of a set, which may be nil.
func (f *fetcher) fetch(p *Proposal, set *prefetch.Set) {
	pl := f.pl
	switch {
	case set == nil:
		pl.queue.add(p)
		return
	case f.table.Overloaded(set):
		pl.deps.Metrics.coldRejected.Inc()
		pl.queue.finish(p, nil, rpctypes.ErrGRPCRequestTooManyRequests)
		return
	}
	pl.deps.Metrics.coldRequests.Inc()
	f.release(p)
	p.carried = &carried{set: set, element: f.carriers.PushBack(p), reading: true}
	copied := *p // gone also runs off the worker
	gone := func() bool { return copied.abandoned(pl.deps.Now()) }
	resume := func() {
		if p.carried.reading = false; gone() {
			pl.queue.finish(p, nil, &ids.NotAppendedError{Range: pl.id, Reason: "waited too long for the disk"})
		} else {
			pl.queue.add(p)
		}
	}
	f.table.Fetch(set, gone, func() { pl.worker.Post(resume) })
}

// release frees the reads of a request, if it has any.
func (f *fetcher) release(p *Proposal) {
	if c := p.carried; c != nil {
		p.carried = nil
		f.carriers.Remove(c.element)
		c.set.Release()
	}
}

// applied brings the carried reads up to date with an applied request.
func (f *fetcher) applied(it *item) {
	if f.carriers.Len() == 0 {
		return
	}
	for i := 0; it.txn != nil && i < len(it.txn.Deletes); i++ {
		f.table.Deleted(it.txn.Deletes[i].Span, it.txn.Deletes[i].At)
	}
	for i := range it.result.Writes {
		f.table.Wrote(it.result.Writes[i].Key, &it.result.Writes[i].Version)
	}
}

// Prepares implements participant.Reads.
func (f *fetcher) Prepares(a ids.Attempt) (found []*participant.Request) {
	for e := f.carriers.Front(); e != nil; e = e.Next() {
		p := e.Value.(*Proposal)
		if op, ok := p.Op.(*pontoonpb.PrepareRequest); ok && wire.AttemptFromProto(op.Attempt) == a {
			found = append(found, p.waitable())
		}
	}
	return found
}

// Warm implements participant.Reads.
func (f *fetcher) Warm(spans []ids.Span, keys int64, done func()) bool {
	return f.table.Warm(spans, keys, func() { f.pl.worker.Post(done) })
}

// stop rejects the requests whose reads are in flight. The others are rejected where they wait.
func (f *fetcher) stop(why error) {
	for f.carriers.Len() > 0 {
		p := f.carriers.Front().Value.(*Proposal)
		reading := p.carried.reading
		if f.release(p); reading {
			f.pl.queue.finish(p, nil, why)
		}
	}
}
