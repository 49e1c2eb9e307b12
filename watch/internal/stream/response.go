package stream

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/kvwire"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// errRestCompacted ends a call whose client has only some fragments of a revision, like ErrCut.
var errRestCompacted = status.Error(codes.Unavailable, "pontoon: the rest of a revision was compacted while it was being sent")

// response is what a stream sends next of a queued item, with one flush. That is usually the whole item. But a deletion
// is queued without its previous value, so its real size shows only now.
type response struct {
	st        *Stream
	it        *item
	continued bool // the client has the first fragments of its revision

	events   []*mvccpb.Event // a prefix of the item's events
	bytes    int64           // their approximate size when encoded
	unqueued int64           // by how much their fetched previous values exceed their own

	memory  *budget.Response // nil unless it is large, or has waited
	covered int              // how many events memory pays for
	missing int64            // after errNoMemory, the size to wait for
}

// sendEvents sends the first revisions of an item, and requeues the others. It cancels the watcher if the first revision
// cannot be sent in full.
func (st *Stream) sendEvents(it *item) error {
	r := response{st: st, it: it}
	st.mu.Lock()
	r.memory = st.endTurnLocked(it.w)
	st.mu.Unlock()
	for ; ; r.continued = true {
		rest, err := r.deliver()
		r.release()
		if err != nil || len(rest) == 0 {
			return err
		}
		st.advance(it, rest)
	}
}

// deliver builds and sends the response, unless its watcher has to wait. If the response ends within a revision, it
// returns the rest of the item, which has to be sent next.
func (r *response) deliver() (rest []*event.Released, err error) {
	st, it := r.st, r.it
	err = r.build()
	for r.continued && errors.Is(err, errNoMemory) { // nothing may come between the fragments of a revision
		r.release()
		r.memory = st.newMemory(st.admission.isSlow(it))
		if err = r.memory.Reserve(st.ctx, r.missing, st.admission.requested(it)); err == nil {
			err = r.build()
		}
	}
	if err != nil {
		return nil, r.failed(err)
	}
	// The watcher may have been put on hold while the response waited for previous versions.
	if it.w.Flags&PrevKV != 0 && !r.continued && !st.wanted(it) {
		return nil, nil
	}
	if r.partial() {
		return it.events[len(r.events):], r.transmit()
	}
	if len(r.events) < len(it.events) {
		st.requeue(it, len(r.events))
	}
	st.handOff(it)
	st.noteGrowth(it.w, r.unqueued)
	return nil, r.transmit()
}

// build fills the response, and takes its memory. If that is short, it tries a part of the response.
func (r *response) build() error {
	if err := r.fill(); err != nil {
		return err
	}
	if !r.it.merged {
		r.shorten() // so that only a single revision needs memory
	}
	if r.cover() {
		return nil
	}
	r.missing = r.footprint(r.events).Bytes()
	r.shorten()
	if r.cover() {
		return nil
	}
	return errNoMemory
}

// fill takes whole revisions from the item, or a part of one if the watcher accepts fragments.
func (r *response) fill() error {
	st, w, all := r.st, r.it.w, r.it.events
	if w.Flags&PrevKV == 0 && len(all) == 1 {
		r.events = all[0].Sent[:]
		r.bytes = event.OwnSize(all[0].Event)
		return nil
	}
	r.events = make([]*mvccpb.Event, 0, min(len(all), event.ResponseRevisions))
	responseBytes := int64(event.ResponseBytes.Get())
	fragments := w.Flags&Fragment != 0
	whole := 0          // the events of complete revisions
	checked := int64(0) // r.unqueued when memory was last taken
	for i, e := range all {
		if i > 0 && !r.partial() {
			whole = i
			outgrown := r.unqueued >= responseBytes || !r.it.merged && !r.small()
			if r.continued || outgrown {
				return nil
			}
		}
		err := r.add(e, all[i+1:])
		switch {
		case err != nil:
		case fragments && r.bytes > st.srv.cfg.StreamBytes:
			r.truncate(cmp.Or(whole, i+1))
			return nil
		case r.bytes > st.srv.cfg.MaxResponseBytes:
			err = allowance.ErrTooLarge
		case r.unqueued-checked <= 2*responseBytes:
		case r.cover(): // previous values can grow without bound, so they take their memory as they arrive
			checked = r.unqueued
		case fragments && r.covered > 0:
			r.truncate(cmp.Or(whole, r.covered))
			return nil
		default:
			r.missing = 2 * r.footprint(r.events).Bytes() // the rest of the revision is unknown
			err = errNoMemory
		}
		if err != nil && whole == 0 {
			return err
		}
		if err != nil {
			r.truncate(whole) // the next response meets the error again
			return nil
		}
	}
	return nil
}

// truncate keeps the first n events.
func (r *response) truncate(n int) {
	for i := n; i < len(r.events); i++ {
		r.bytes -= sentSize(r.it.events[i], r.events[i])
	}
	r.events = slices.Clone(r.events[:n])
}

// shorten keeps the response's first revision, and as many more as leave it small.
func (r *response) shorten() {
	if r.small() {
		return
	}
	keep, bytes := 0, int64(0)
	for i, ev := range r.events {
		bytes += sentSize(r.it.events[i], ev)
		if keep > 0 && bytes >= int64(budget.SmallResponse.Get()) {
			r.truncate(keep)
			return
		}
		if r.endsRevision(i + 1) {
			keep = i + 1
		}
	}
}

func (r *response) add(e *event.Released, rest []*event.Released) (err error) {
	ev := &e.Plain
	if r.it.w.Flags&PrevKV != 0 {
		if ev, err = r.withPrev(e, rest); err != nil {
			return err
		}
	}
	r.events = append(r.events, ev)
	r.bytes += sentSize(e, ev)
	if e.Prev == nil {
		r.unqueued += int64(max(0, len(ev.PrevKv.GetValue())-len(e.Value)))
	}
	return nil
}

// sentSize returns the approximate size of an event in a response. sent is the form in which it is sent.
func sentSize(e *event.Released, sent *mvccpb.Event) int64 {
	return event.OwnSize(e.Event) + int64(len(sent.PrevKv.GetKey())+len(sent.PrevKv.GetValue()))
}

// partial reports whether the response ends within a revision.
func (r *response) partial() bool { return !r.endsRevision(len(r.events)) }

// endsRevision reports whether the first n events of the item are whole revisions.
func (r *response) endsRevision(n int) bool {
	all := r.it.events
	return n == len(all) || all[n].Rev != all[n-1].Rev
}

func (r *response) small() bool { return r.bytes < int64(budget.SmallResponse.Get()) }

// footprint returns the memory that events keep alive until the client has read them.
func (r *response) footprint(events []*mvccpb.Event) (f budget.Footprint) {
	copies := int64(r.st.admission.handoff.Copies)
	for _, ev := range events {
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

// cover takes the memory that the response still lacks. It returns false if the broker has none.
func (r *response) cover() bool {
	if r.small() || r.covered >= len(r.events) {
		return true
	}
	if r.memory == nil {
		r.memory = r.st.newMemory(r.st.admission.isSlow(r.it))
	}
	if !r.memory.Add(r.footprint(r.events[r.covered:])) {
		return false
	}
	r.covered = len(r.events)
	return true
}

// release empties the response, and frees its memory.
func (r *response) release() {
	r.memory.Release()
	*r = response{st: r.st, it: r.it, continued: r.continued, missing: r.missing}
}

// transmit hands the response to the transport. If it is large, that lasts until the client has taken it.
func (r *response) transmit() error {
	st, a := r.st, &r.st.admission
	st.srv.cfg.Metrics.Sent.Add(float64(len(r.events)))
	if r.it.replays() {
		a.replayedBytes.Add(r.bytes)
	}
	if r.small() {
		r.memory.Release()
		return r.send()
	}
	r.memory.Trim()
	if buffers := st.srv.cfg.Buffers; !buffers.Spare(0) {
		buffers.Check() // they have to give way
	}
	begun := time.Now()
	a.handoff.Memory = r.memory
	err := r.send()
	a.handoff.Memory = nil
	a.wasSlow = time.Since(begun) > slowAfter
	return err
}

func (r *response) send() error {
	st, it := r.st, r.it
	header := it.events[len(r.events)-1].Rev // no header may be ahead of events still to come
	if !it.merged && header != it.first() {
		return r.sendRevisions(st.headerAt(header))
	}
	if header == it.events[len(it.events)-1].Rev {
		header = it.rev
	}
	resp := &pb.WatchResponse{Header: st.headerAt(header), WatchId: it.w.id, Events: r.events, Fragment: r.partial()}
	if it.w.Flags&Fragment == 0 {
		return st.out.Send(resp)
	}
	first := !r.continued
	return sendFragments(resp, st.srv.cfg.MaxRequestBytes+RequestOverhead, func(part *pb.WatchResponse) error {
		if !first {
			if err := st.awaitRest(it.w); err != nil {
				return err
			}
		}
		first = false
		return st.out.Send(part)
	})
}

// sendRevisions sends each revision as a message of its own. Together they are small, so none needs fragments.
func (r *response) sendRevisions(last *pb.ResponseHeader) error {
	from := 0
	for to := 1; to <= len(r.events); to++ {
		if !r.endsRevision(to) {
			continue
		}
		header := &pb.ResponseHeader{
			ClusterId: last.ClusterId, MemberId: last.MemberId, RaftTerm: last.RaftTerm, Revision: int64(r.it.events[from].Rev),
		}
		r.st.admission.handoff.More = to < len(r.events)
		if err := r.st.out.Send(&pb.WatchResponse{Header: header, WatchId: r.it.w.id, Events: r.events[from:to:to]}); err != nil {
			return err
		}
		from = to
	}
	return nil
}

// failed postpones or cancels the watcher of a response that could not be built. An error ends the call.
func (r *response) failed(err error) error {
	st, w, rev := r.st, r.it.w, r.it.events[0].Rev
	switch {
	case st.ctx.Err() != nil:
		return st.ctx.Err()
	case r.continued:
		return errRestCompacted // fragments wait for memory and for previous versions
	case errors.Is(err, errNoMemory):
		st.awaitMemory(r.it, r.missing)
		return nil
	}
	if overdue, ok := errors.AsType[*prevkv.OverdueError](err); ok {
		st.postpone(r.it, overdue)
		return nil
	}
	if compacted, ok := errors.AsType[*kvevent.CompactedError](err); ok {
		w.Compact(max(compacted.Floor, st.srv.cfg.Source.Floor()))
	} else {
		w.CancelTooLarge(rev, err)
	}
	// Later events or progress would take the client past the missing revision.
	st.mu.Lock()
	defer st.mu.Unlock()
	w.cutOff = true
	st.mu.holds++
	return nil
}

// RequestOverhead is what gRPC accepts above the largest request.
const RequestOverhead = 512 << 10

// sendFragments cuts a large response into several. The last keeps its flag Fragment, and the others set it.
func sendFragments(resp *pb.WatchResponse, limit int, send func(*pb.WatchResponse) error) error {
	if len(resp.Events) < 2 || proto.Size(resp) < limit {
		return send(resp)
	}
	empty := proto.Size(&pb.WatchResponse{Header: resp.Header, WatchId: resp.WatchId, Fragment: true})
	for rest := resp.Events; len(rest) > 0; {
		n, bytes := 0, empty
		for n < len(rest) {
			s := 1 + protowire.SizeBytes(proto.Size(rest[n])) // with its tag and length
			if n > 0 && bytes+s >= limit {
				break
			}
			n, bytes = n+1, bytes+s
		}
		part := &pb.WatchResponse{
			Header: resp.Header, WatchId: resp.WatchId, Events: rest[:n:n], Fragment: resp.Fragment || n < len(rest),
		}
		if err := send(part); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return nil
}

// CancelTooLarge cancels a watcher that cannot get a revision. The response names the next revision as compacted, so
// that the client relists. After any other cancellation, it would resume at the same revision forever.
func (w *Watcher) CancelTooLarge(rev ids.Revision, cause error) {
	st := w.st
	st.srv.cfg.Log.Warn("canceled a watcher because a revision is too large; delete fewer keys per request, or raise --memory-limit",
		zap.Int64("revision", int64(rev)), zap.Error(cause))
	st.cancelBelow(w, rev+1, fmt.Sprintf("pontoon: failed to send revision %d: %v: list the keys and watch again; to avoid this, "+
		"delete fewer keys per request, request fragments with prev_kv, or raise --memory-limit", rev, cause))
}
