package stream

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/kvevent"
	"github.com/pontoon-kv/pontoon/watch/internal/allowance"
	"github.com/pontoon-kv/pontoon/watch/internal/event"
	"github.com/pontoon-kv/pontoon/watch/internal/prevkv"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// errRestCompacted ends a call whose client has only some fragments of a revision, like ErrCut.
var errRestCompacted = status.Error(codes.Unavailable, "pontoon: the rest of a revision was compacted while it was being sent")

// response is the next message of a queued item. An item is usually one message. But a deletion is queued without its
// previous value, so its real size shows only now.
type response struct {
	st        *Stream
	it        *item
	continued bool // the client has the first fragments of its revision

	events   []*mvccpb.Event     // a prefix of the item's events
	bytes    int64               // their approximate size when encoded
	unqueued int64               // by how much their fetched previous values exceed their own
	shared   int64               // the part of unqueued that pages account for
	pages    []*allowance.Shared // the memory of those pages, held until the response is sent
	reserved int64               // from Config.LargeResponses, until it is admitted
	lease    *budget.Lease       // nil if it is small
}

// sendEvents sends the first revisions of an item, and requeues the others. It cancels the watcher if the first revision
// cannot be sent in full.
func (st *Stream) sendEvents(it *item) error {
	for continued := false; ; continued = true {
		r := response{st: st, it: it, continued: continued}
		if err := r.build(); err != nil {
			return r.failed(err)
		}
		rest, err := r.deliver()
		r.release()
		if err != nil || len(rest) == 0 {
			return err
		}
		st.advance(it, rest)
	}
}

// deliver sends a response that was built, unless its watcher has to wait. If the response ends within a revision, it
// returns the rest of the item, which has to be sent next.
func (r *response) deliver() (rest []*event.Released, err error) {
	st, it := r.st, r.it
	// The watcher may have been put on hold while the response waited for previous versions or for memory.
	waited := it.w.Flags&PrevKV != 0 || r.reserved > 0
	if waited && !r.continued && !st.wanted(it) {
		return nil, nil
	}
	if !r.admit() {
		if !r.continued {
			st.awaitMemory(it, r.footprint().Bytes())
			return nil, nil
		}
		if err := r.awaitLease(); err != nil {
			return nil, err
		}
	}
	st.srv.cfg.LargeResponses.Release(&r.reserved) // the lease covers that memory now
	if r.partial() {
		return it.events[len(r.events):], r.send()
	}
	if len(r.events) < len(it.events) {
		st.requeue(it, len(r.events))
	}
	st.handOff(it)
	st.noteGrowth(it.w, r.unqueued)
	return nil, r.send()
}

// build fills the response. If memory is short, it starts over: waiting with a part of it could deadlock two streams.
func (r *response) build() error {
	err := r.fill()
	if err == nil {
		return nil
	}
	for try, begun := 0, time.Now(); errors.Is(err, allowance.ErrBusy) && time.Since(begun) < allowance.Wait; try++ {
		r.release()
		if !clock.Sleep(r.st.ctx, work.Backoff.Delay(try)) {
			return r.st.ctx.Err()
		}
		if err = r.reserve(); err == nil {
			err = r.fill()
		}
	}
	if err != nil {
		r.release()
	}
	return err
}

// fill takes whole revisions from the item, or a part of one if the watcher accepts fragments.
func (r *response) fill() error {
	st, w, all := r.st, r.it.w, r.it.events
	if w.Flags&PrevKV == 0 && len(all) == 1 {
		r.events = all[0].Sent[:]
		r.bytes = event.OwnSize(all[0].Event)
		return nil
	}
	r.events, r.bytes, r.unqueued, r.shared = make([]*mvccpb.Event, 0, min(len(all), event.ResponseRevisions)), 0, 0, 0
	whole, wholeBytes := 0, int64(0) // the events of complete revisions
	for i, e := range all {
		if i > 0 && !r.partial() {
			whole, wholeBytes = i, r.bytes
			if r.continued || r.unqueued >= int64(event.ResponseBytes.Get()) {
				return nil
			}
		}
		err := r.add(e, all[i+1:])
		if err == nil && r.large() {
			if err = r.reserve(); w.Flags&Fragment != 0 && (err != nil || r.bytes > st.srv.cfg.StreamBytes) {
				return nil
			}
		}
		if err != nil && whole == 0 {
			return err
		}
		if err != nil {
			r.events = slices.Clone(r.events[:whole]) // the next response meets the error again
			r.bytes = wholeBytes
			return nil
		}
	}
	return nil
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
	if page := r.st.previous.PageMemory(e, ev); page != nil {
		r.shared += int64(len(ev.PrevKv.Value))
		if n := len(r.pages); n == 0 || r.pages[n-1] != page {
			page.Hold()
			r.pages = append(r.pages, page)
		}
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

// large reports whether the response needs much more memory than the stream's buffer accounts for.
func (r *response) large() bool {
	return r.bytes > r.st.srv.cfg.StreamBytes || r.unqueued > 2*int64(event.ResponseBytes.Get())
}

// reserve takes memory for the previous values and for the encoded message.
func (r *response) reserve() error {
	need := r.unqueued - r.shared + r.bytes
	return r.st.srv.cfg.LargeResponses.Grow(&r.reserved, need, need)
}

// release frees the response's memory.
func (r *response) release() {
	for _, memory := range r.pages {
		memory.Release()
	}
	r.events, r.pages = nil, nil
	r.st.srv.cfg.LargeResponses.Release(&r.reserved)
	r.lease.Release()
	r.lease = nil
}

func (r *response) send() error {
	st, it := r.st, r.it
	header := it.events[len(r.events)-1].Rev // no header may be ahead of events still to come
	if header == it.events[len(it.events)-1].Rev {
		header = it.rev
	}
	resp := &pb.WatchResponse{Header: st.headerAt(header), WatchId: it.w.id, Events: r.events, Fragment: r.partial()}
	st.srv.cfg.Metrics.Sent.Add(float64(len(resp.Events)))
	st.admission.handoff.Offer(r.lease)
	defer st.admission.handoff.Offer(nil)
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

// failed postpones or cancels the watcher of a response that could not be built. An error ends the call.
func (r *response) failed(err error) error {
	st, w, rev := r.st, r.it.w, r.it.events[0].Rev
	switch {
	case st.ctx.Err() != nil:
		return st.ctx.Err()
	case r.continued:
		return errRestCompacted // fragments never wait for an allowance
	}
	if overdue, ok := errors.AsType[*prevkv.OverdueError](err); ok {
		st.postpone(r.it, overdue)
		return nil
	}
	var compacted *kvevent.CompactedError
	if errors.As(err, &compacted) {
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
			s := proto.Size(rest[n])
			s += 1 + len(varint(s)) // adds the protobuf tag and length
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
