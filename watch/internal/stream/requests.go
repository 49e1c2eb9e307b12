package stream

import (
	"bytes"
	"context"
	"errors"
	"io"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch/internal/work"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
)

// The reasons for rejecting a watch, in etcd's words.
const (
	reasonEmptyRange  = "mvcc: watcher range is empty"
	reasonDuplicateID = "mvcc: duplicate watch ID provided on the WatchStream"
)

// service is etcd's Watch service.
type service struct {
	srv    *Server
	header func() *pb.ResponseHeader
	pb.UnsafeWatchServer
}

// Watch implements etcdserverpb.WatchServer.
func (s *service) Watch(out pb.Watch_WatchServer) error {
	srv := s.srv
	ctx, cancel := context.WithCancel(out.Context())
	defer cancel()
	defer context.AfterFunc(srv.cfg.Context, cancel)()
	st := &Stream{
		srv: srv, out: out, ctx: ctx, header: s.header,
		wake: make(chan struct{}, 1), taken: make(chan struct{}, 1),
		controls: make(chan struct{}, controlsMax), failed: make(chan error, 1),
	}
	st.mu.watchers = map[int64]*Watcher{}
	st.memory = srv.cfg.WatcherMemory.NewHolding(budget.Watchers, budget.PartyOf(ctx), st.shed)
	st.buffer = srv.cfg.Buffers.NewBuffer(budget.PartyOf(ctx), st.Evict)
	st.previous = srv.cfg.Previous.NewReader(ctx, st.queuedWithPrev)
	st.admission.party = budget.PartyOf(ctx)
	st.admission.handoff = budget.HandoffOf(ctx)
	owes := st.owes
	st.admission.handoff.Owes.Store(&owes)
	st.client = srv.cfg.Client(out.Context())
	srv.cfg.Metrics.Streams.Inc()
	srv.open.Lock()
	srv.open.streams[st] = struct{}{}
	srv.open.Unlock()
	defer st.close()
	// Receiving ends only after this function returns. So waiting for it here would block for ever.
	go func() { st.Fail(st.receive()) }()
	err := st.serve()
	switch {
	case srv.cfg.Context.Err() != nil:
		return rpctypes.ErrGRPCStopped
	case errors.Is(err, context.Canceled):
		return rpctypes.ErrGRPCWatchCanceled
	}
	return err
}

// Fail ends the call with an error, if there is one.
func (st *Stream) Fail(err error) {
	if err != nil {
		select {
		case st.failed <- err:
		default:
		}
	}
}

// requestsMax bounds the requests of a stream that were received and not handled.
const requestsMax = 64

// receive receives requests until the client ends the call. A client that only closes its side still gets
// events.
func (st *Stream) receive() error {
	for {
		req, err := st.out.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		req = st.reserve(req)
		st.mu.Lock()
		st.mu.requests = append(st.mu.requests, req)
		full := len(st.mu.requests) >= requestsMax
		begin := !st.mu.taking
		st.mu.taking = true
		st.mu.Unlock()
		switch {
		case begin && !asks(req):
			if err := st.takeAll(); err != nil {
				return err
			}
		case begin:
			go func() { st.Fail(st.takeAll()) }()
		}
		if full {
			select {
			case <-st.taken:
			case <-st.ctx.Done():
				return st.ctx.Err()
			}
		}
	}
}

// asks reports whether handling a request has to wait for the sequencer. If so, further requests are received
// meanwhile.
func asks(req *pb.WatchRequest) bool {
	return req.GetCreateRequest() != nil || req.GetProgressRequest() != nil
}

// beginsAbove reports whether a watch starts now (StartRevision is 0) or after known+1, where known is the newest
// revision that this node knows.
func beginsAbove(req *pb.WatchCreateRequest, known ids.Revision) bool {
	return req.StartRevision == 0 || ids.Revision(req.StartRevision) > known+1
}

// takeAll handles requests in order until there are none. Requests that came together share one exchange.
func (st *Stream) takeAll() error {
	for {
		st.mu.Lock()
		requests := st.mu.requests
		st.mu.requests = nil
		st.mu.taking = len(requests) > 0
		st.mu.Unlock()
		if len(requests) == 0 {
			return nil
		}
		select {
		case st.taken <- struct{}{}:
		default:
		}
		var x exchange
		for _, req := range requests {
			if err := st.take(req, &x); err != nil {
				return err
			}
		}
	}
}

func (st *Stream) take(req *pb.WatchRequest, x *exchange) error {
	if req == unaffordable {
		return st.refuse(ReasonNoMemory)
	}
	switch r := req.RequestUnion.(type) {
	case *pb.WatchRequest_CreateRequest:
		if r.CreateRequest != nil {
			defer st.handled(req)
			return st.create(r.CreateRequest, x)
		}
	case *pb.WatchRequest_CancelRequest:
		if r.CancelRequest != nil {
			return st.cancel(r.CancelRequest.WatchId)
		}
	case *pb.WatchRequest_ProgressRequest:
		if r.ProgressRequest != nil {
			if err := st.confirm(x); err != nil {
				return err
			}
			st.requestProgress(x.current)
		}
	default:
		st.srv.cfg.Log.Info("ignoring a watch request of unknown type")
	}
	return nil
}

// exchange caches a response of the sequencer that was requested after a group of watch requests had arrived, so that
// they can share it.
type exchange struct {
	done           bool
	refreshed      bool // an exchange was tried for a request that can do without one
	current, floor ids.Revision
}

// refresh brings the revision that this node knows up to date, if the sequencer responds soon.
func (st *Stream) refresh(x *exchange) {
	if !x.done && !x.refreshed {
		x.refreshed = true
		st.srv.cfg.Source.Refresh(st.ctx)
	}
}

// confirm makes the exchange, unless it was made already. It retries until the sequencer answers or the
// stream ends.
func (st *Stream) confirm(x *exchange) (err error) {
	for try := 0; !x.done; try++ {
		if x.current, x.floor, err = st.srv.cfg.Source.Confirm(st.ctx); err == nil {
			x.done = true
			break
		}
		if st.ctx.Err() != nil {
			return st.ctx.Err()
		}
		st.srv.cfg.Log.Debug("watch request is waiting for the sequencer", zap.Error(err))
		if !clock.Sleep(st.ctx, work.Backoff.Delay(try)) {
			return st.ctx.Err()
		}
	}
	return nil
}

// create makes a watcher. The order of checks, and the answers, are etcd's.
func (st *Stream) create(req *pb.WatchCreateRequest, x *exchange) error {
	key, end := req.Key, req.RangeEnd
	if len(key) == 0 {
		key = []byte{0}
	}
	if req.StartRevision < 0 {
		return st.refuse(rpctypes.ErrCompacted.Error())
	}
	if st.srv.guarded() {
		// Contact the sequencer first, so that this node learns of changed permissions. Nothing that the watcher
		// does later would reveal that they were stale.
		if err := st.confirm(x); err != nil {
			return err
		}
	}
	ctx, watches := st.out.Context(), st.watches()
	if watches {
		ctx = st.identified()
	}
	if err := st.srv.cfg.Guard.Permit(ctx, key, end); err != nil {
		if errors.Is(err, namespace.ErrChanged) {
			if watches {
				return namespace.ErrWatchesEnded
			}
			return err // nothing would be resumed, so the client may retry on a new stream
		}
		if unidentified(err) && watches {
			return ErrUnidentified
		}
		return st.refuse(err.Error())
	}
	if len(end) > 0 && !(len(end) == 1 && end[0] == 0) && bytes.Compare(key, end) >= 0 {
		return st.refuse(reasonEmptyRange)
	}
	return st.start(req, key, end, x)
}

// start makes a watcher for a request that has passed the checks.
func (st *Stream) start(req *pb.WatchCreateRequest, key, end []byte, x *exchange) error {
	w, tenantFloor := newWatcher(st, req, ids.UserSpan(key, end)), ids.Revision(0)
	if w.Start > 0 {
		tenant, err := st.srv.cfg.History(st.ctx)
		if err != nil {
			return err
		}
		w.Start, tenantFloor = ids.Revision(tenant.Resolve(req.StartRevision)), ids.Revision(tenant.Floor())
		if w.Start == tenantFloor {
			w.Flags |= atTenantFloor
		}
	}
	// The header of the response includes every write that completed before the request. A client that names no
	// revision resumes from it, so it waits for quorum, as does one that knows a later revision than this node.
	// The others get their history without quorum too. They wait before they are admitted, because the stream's
	// progress waits for all admitted watchers.
	needsQuorum := beginsAbove(req, st.srv.cfg.Source.Current())
	if !needsQuorum {
		st.refresh(x)
	}
	if reason := st.admit(w, key, end); reason != "" {
		return st.refuse(reason)
	}
	current, floor := st.srv.cfg.Source.Current(), st.srv.cfg.Source.Floor()
	if needsQuorum {
		if err := st.confirm(x); err != nil {
			return err
		}
		current, floor = x.current, x.floor
	}
	// The stream may have sent newer events meanwhile, and the revisions in its headers must not go back.
	st.mu.Lock()
	at := max(current, st.mu.last)
	w.created = at
	st.mu.Unlock()
	w.Pos.Store(int64(w.Start) - 1)
	if req.StartRevision == 0 {
		w.Pos.Store(int64(at))
	} else if w.Start <= at {
		st.admission.replayedBytes.Store(0)
		st.admission.replayAsked.Store(time.Now().Unix())
	}
	created := &pb.WatchResponse{Header: st.headerAt(at), WatchId: w.id, Created: true}
	if err := st.control(created); err != nil {
		return err
	}
	floor = max(floor, tenantFloor)
	if w.Start > 0 && w.Start < floor {
		w.Compact(floor)
		return nil
	}
	st.srv.cfg.Ordering.Attach(w)
	return nil
}

func newWatcher(st *Stream, req *pb.WatchCreateRequest, span ids.Span) *Watcher {
	w := st.srv.cfg.Ordering.NewWatcher(nil)
	w.st = st
	w.id = req.WatchId
	w.Start = ids.Revision(req.StartRevision)
	w.due = true
	w.Key = string(span.Start)
	if len(req.RangeEnd) > 0 {
		w.End = string(span.End)
	}
	for _, f := range req.Filters {
		switch f {
		case pb.WatchCreateRequest_NOPUT:
			w.Flags |= NoPut
		case pb.WatchCreateRequest_NODELETE:
			w.Flags |= NoDelete
		}
	}
	for _, f := range [...]struct {
		flag uint8
		set  bool
	}{{PrevKV, req.PrevKv}, {Fragment, req.Fragment}, {ProgressNotify, req.ProgressNotify}} {
		if f.set {
			w.Flags |= f.flag
		}
	}
	return w
}

// enlist gives the watcher its id. It returns false if the id is taken.
func (st *Stream) enlist(w *Watcher) bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.mu.closed {
		return false
	}
	if w.id == 0 {
		for st.mu.watchers[st.mu.nextID] != nil {
			st.mu.nextID++
		}
		w.id = st.mu.nextID
		st.mu.nextID++
	} else if st.mu.watchers[w.id] != nil {
		return false
	}
	st.mu.watchers[w.id], st.mu.creating = w, w
	st.memory.Count(w.memory())
	st.srv.cfg.Metrics.Watchers.Inc()
	return true
}

// refuse rejects a request to create a watcher.
func (st *Stream) refuse(reason string) error {
	return st.control(&pb.WatchResponse{
		Header: st.headerNow(), WatchId: allWatchers, Created: true, Canceled: true, CancelReason: reason,
	})
}

// cancel ends a watcher. A request with an unknown id gets no answer.
func (st *Stream) cancel(id int64) error {
	st.mu.Lock()
	w := st.mu.watchers[id]
	if w == nil {
		st.mu.Unlock()
		return nil
	}
	r := st.removeLocked(w)
	st.mu.Unlock()
	st.srv.removed(w, r)
	return st.control(&pb.WatchResponse{Header: st.headerNow(), WatchId: id, Canceled: true})
}
