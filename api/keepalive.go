package api

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/api/keepalive"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
)

// LeaseKeepAlive implements etcdserverpb.LeaseServer. Many renewals of a stream are in flight at once, so that they
// can share calls to the ranges. An error of one ends the stream, as in etcd, and the client then opens another.
func (s *leaseServer) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	defer context.AfterFunc(s.svc.shutdown, cancel)()
	queue := keepalive.NewQueue(s.svc.memory, func(id int64, done func(*pb.LeaseKeepAliveResponse, error)) {
		s.renew(ctx, id, done)
	})
	received := make(chan error, 1)
	if !s.svc.streams.Run(func(context.Context) { received <- s.receive(ctx, stream, queue) }) {
		return router.TimeoutError(stream.Context(), nil)
	}
	err := queue.Respond(ctx, stream.Send) // after an error, returning ends the stream, and with it receive
	if err == nil {
		err = <-received
	}
	switch {
	case err == nil || ctx.Err() == nil:
		return err
	case stream.Context().Err() != nil:
		return status.FromContextError(stream.Context().Err()).Err()
	}
	return router.TimeoutError(stream.Context(), nil) // the node is shutting down
}

// receive queues the requests of a stream, until the client sends no more or the stream ends.
func (s *leaseServer) receive(ctx context.Context, stream pb.Lease_LeaseKeepAliveServer, queue *keepalive.Queue) error {
	defer queue.CloseSend()
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = s.svc.guard.Checked(stream.Context()) // it carries the pass of this request, and ctx does not
		}
		if err == nil {
			err = queue.Add(ctx, req.ID)
		}
		if err != nil {
			return err
		}
	}
}

// renew starts a renewal, if the client has permission. Finding that out may take calls to other nodes.
func (s *leaseServer) renew(ctx context.Context, id int64, done func(*pb.LeaseKeepAliveResponse, error)) {
	header := s.svc.header() // its revision must not be newer than the renewal
	end := func(ttl int64, err error) {
		if err != nil {
			done(nil, router.ReadError(ctx, err))
			return
		}
		if ttl == 0 {
			header = s.svc.header() // the lease no longer exists, so a newer header is correct
		}
		done(&pb.LeaseKeepAliveResponse{Header: header, ID: id, TTL: ttl}, nil)
	}
	if s.svc.guard.MayKeepAlive(ctx, id) {
		s.svc.keepAlive(ctx, id, end)
		return
	}
	scheduled := s.svc.renewalChecks.Run(s.svc.client.Owner(ids.LeaseKey(id)), func() {
		if err := s.permitRenewal(ctx, id); err != nil {
			end(0, err)
			return
		}
		s.svc.keepAlive(ctx, id, end)
	})
	if !scheduled {
		end(0, context.Canceled)
	}
}

// keepAlive renews a lease if the client sees it. The range of the record decides that, because the guard's permission is
// cached, and another tenant may have granted the ID since.
func (svc *Services) keepAlive(ctx context.Context, id int64, done func(ttl int64, err error)) {
	filter, err := svc.guard.VisibleLeases(ctx)
	if err != nil {
		done(0, err)
		return
	}
	svc.leases.KeepAliveIf(filter, id, done)
}

func (s *leaseServer) permitRenewal(ctx context.Context, id int64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.svc.timeout)
	hold := &leaseHold{svc: s.svc, ctx: ctx, id: id}
	defer hold.running.Wait()
	defer cancel()
	return s.svc.guard.PermitKeepAlive(context.WithValue(ctx, leaseHoldKey{}, hold), id)
}

// holdInterval is less than the third of a TTL that clients commonly wait for a renewal.
const holdInterval = 300 * time.Millisecond

// leaseHold keeps a lease alive while the permission check of a renewal waits to list keys in a range without a leader.
// The client gets no response from that. If it lacks permission, it has extended a lease that could not have been
// revoked without that range either.
type leaseHold struct {
	svc     *Services
	ctx     context.Context // of the check
	id      int64
	running sync.WaitGroup

	mu     sync.Mutex
	listed []ids.Span // guarded by mu: the spans whose keys the check has to list
}

type leaseHoldKey struct{}

// observe wraps the permission check of spans. The keys of a span that fails it are listed.
func (h *leaseHold) observe(check func(ids.Span) error) func(ids.Span) error {
	return func(span ids.Span) error {
		refusal := check(span)
		if refusal != nil {
			h.mu.Lock()
			defer h.mu.Unlock()
			if h.listed = append(h.listed, span); len(h.listed) == 1 {
				h.running.Go(h.run)
			}
		}
		return refusal
	}
}

func (h *leaseHold) run() {
	for clock.Sleep(h.ctx, holdInterval) {
		h.mu.Lock()
		listed := h.listed
		h.mu.Unlock()
		if slices.ContainsFunc(listed, h.leaderless) {
			h.svc.keepAlive(h.ctx, h.id, func(int64, error) {})
		}
	}
}

func (h *leaseHold) leaderless(span ids.Span) bool {
	ds, _ := h.svc.client.Locate(h.ctx, span) // the check reports the error
	return slices.ContainsFunc(ds, func(d *ids.Descriptor) bool { return h.svc.client.MayBeLeaderless(d.Span.Start) })
}
