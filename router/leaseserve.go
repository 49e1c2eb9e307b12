package router

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/guard"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

const (
	// keepAliveWindow is how many renewals of one stream may be under way. Responses are sent in the order of
	// requests, except for renewals that take longer than inOrderTimeout. If a lease is being revoked and
	// a range has no leader, its renewal can take long. The client must not lose its other leases because of
	// that.
	keepAliveWindow = 1024
	inOrderTimeout  = 200 * time.Millisecond
	// renewalBytes is the memory of a renewal in flight. A stream reserves it in units of freeRenewals. The first unit
	// is covered by the stream's own memory.
	renewalBytes, freeRenewals = 640, 16
)

// leaseServer is etcd's Lease service.
type leaseServer struct {
	pb.UnimplementedLeaseServer
	rt *Router
}

// errNoLeases is the answer of a node without a lease service.
var errNoLeases = later("leases")

// begin counts a request as under way. The caller must call end, unless begin returns an error.
func (s *leaseServer) begin(ctx context.Context) (_ context.Context, leases *lease.Service, end func(), err error) {
	rt := s.rt
	if err := rt.guard.Checked(ctx); err != nil {
		return nil, nil, nil, err
	}
	if rt.leases == nil {
		return nil, nil, nil, errNoLeases
	}
	a, err := rt.admit(ctx, budget.Reads, 0, requestBytes)
	if err != nil {
		return nil, nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, rt.timeout)
	return ctx, rt.leases, func() { cancel(); a.done() }, nil
}

// LeaseGrant implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	ctx, leases, end, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	if err := s.rt.checkSpace(ctx, r); err != nil {
		return nil, err
	}
	g, err := leases.Grant(ctx, r.ID, r.TTL)
	if err != nil {
		return nil, rangeclient.TxnError(ctx, err)
	}
	h := &pb.ResponseHeader{Revision: int64(g.Revision)}
	s.rt.fill(h)
	return &pb.LeaseGrantResponse{Header: h, ID: g.ID, TTL: g.TTL}, nil
}

// LeaseRevoke implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	ctx, leases, end, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	checked, _ := guard.Reach(ctx).(*lease.Reach)
	revision, err := leases.RevokeWithin(ctx, r.ID, checked)
	for errors.Is(err, lease.ErrChanged) {
		if err = auth.PassOf(ctx).Renew(ctx, 0); err != nil {
			return nil, err
		}
		checked, _ = guard.Reach(ctx).(*lease.Reach)
		revision, err = leases.RevokeWithin(ctx, r.ID, checked)
	}
	if err != nil {
		return nil, rangeclient.TxnError(ctx, err)
	}
	h := &pb.ResponseHeader{Revision: int64(revision)}
	s.rt.fill(h)
	return &pb.LeaseRevokeResponse{Header: h}, nil
}

// LeaseTimeToLive implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseTimeToLive(
	ctx context.Context, r *pb.LeaseTimeToLiveRequest,
) (*pb.LeaseTimeToLiveResponse, error) {
	ctx, leases, end, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	st, err := leases.TimeToLive(ctx, r.ID, r.Keys)
	if err != nil {
		return nil, rangeclient.ReadError(ctx, err)
	}
	resp := &pb.LeaseTimeToLiveResponse{ID: r.ID, TTL: -1, Header: s.rt.headerFrom(int64(st.Revision))}
	if st.Exists {
		resp.TTL, resp.GrantedTTL, resp.Keys = int64(st.Remaining.Seconds()), st.GrantedTTL, st.Keys
	}
	return resp, nil
}

// LeaseLeases implements etcdserverpb.LeaseServer.
func (s *leaseServer) LeaseLeases(ctx context.Context, _ *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	ctx, leases, end, err := s.begin(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	list, revision, err := leases.Leases(ctx)
	if err != nil {
		return nil, rangeclient.ReadError(ctx, err)
	}
	resp := &pb.LeaseLeasesResponse{Header: s.rt.headerFrom(int64(revision))}
	for _, id := range list {
		resp.Leases = append(resp.Leases, &pb.LeaseStatus{ID: id})
	}
	return resp, nil
}

// headerFrom returns a response header. Its revision is at least the given one, and at least what this node
// knows.
func (rt *Router) headerFrom(revision int64) *pb.ResponseHeader {
	h := &pb.ResponseHeader{Revision: max(revision, rt.client.Known())}
	rt.fill(h)
	return h
}

// renewed is one request of a keep-alive stream. ttl and err are set before done is closed.
type renewed struct {
	resp  *pb.LeaseKeepAliveResponse
	err   error
	done  chan struct{}
	begun time.Time
}

// LeaseKeepAlive implements etcdserverpb.LeaseServer. Many renewals of a stream are under way at once, so
// that they can share calls to the ranges.
func (s *leaseServer) LeaseKeepAlive(stream pb.Lease_LeaseKeepAliveServer) error {
	if s.rt.leases == nil {
		return errNoLeases
	}
	received := make(chan error, 1)
	queue := make(chan *renewed, keepAliveWindow)
	if !s.rt.streams.Run(func(ctx context.Context) { received <- s.receive(ctx, stream, queue) }) {
		return rangeclient.TimeoutError(stream.Context(), nil)
	}
	if err := s.answer(stream, queue); err != nil {
		return err // returning ends the stream's context, and with it receive
	}
	return <-received
}

// receive starts a renewal for each request. It returns when the client sends no more, or when the stream or
// the node ends.
func (s *leaseServer) receive(
	ctx context.Context, stream pb.Lease_LeaseKeepAliveServer, queue chan<- *renewed,
) error {
	defer close(queue)
	memory := s.rt.memory.Hold(budget.StreamBacklog, budget.Flow{}, 0)
	defer memory.Done()
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = s.rt.guard.Checked(stream.Context())
		}
		if err != nil {
			return err
		}
		if more := int64(len(queue)/freeRenewals*freeRenewals)*renewalBytes - memory.Bytes(); more < 0 {
			memory.Return(-more)
		} else if more > 0 && !memory.More(more) {
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		// The header is made before the renewal, because its revision must not be newer than the renewal.
		w := &renewed{
			resp: &pb.LeaseKeepAliveResponse{ID: req.ID, Header: s.rt.header()}, done: make(chan struct{}), begun: time.Now(),
		}
		s.keepAlive(stream.Context(), w)
		select {
		case queue <- w:
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		case <-ctx.Done():
			return rangeclient.TimeoutError(stream.Context(), nil)
		}
	}
}

// keepAlive begins a renewal, if the client may do it. To find that out may take a call to other nodes.
func (s *leaseServer) keepAlive(ctx context.Context, w *renewed) {
	id, end := w.resp.ID, func(ttl int64, err error) {
		w.resp.TTL, w.err = ttl, err
		close(w.done)
	}
	if s.rt.guard.MayKeepAlive(ctx, id) {
		s.rt.leases.KeepAlive(id, end)
		return
	}
	ask := func(closing context.Context) {
		ctx, cancel := context.WithTimeout(ctx, s.rt.timeout)
		defer cancel()
		defer context.AfterFunc(closing, cancel)()
		if err := s.rt.guard.PermitKeepAlive(ctx, id); err != nil {
			end(0, err)
			return
		}
		s.rt.leases.KeepAlive(id, end)
	}
	if !s.rt.served.Run(ask) {
		ask(s.rt.shutdown) // too many checks are running, so check here and let the client's next requests wait
	}
}

// answer sends the responses. An error of one renewal ends the stream, as in etcd. The client then opens
// another stream.
func (s *leaseServer) answer(stream pb.Lease_LeaseKeepAliveServer, queue <-chan *renewed) error {
	ctx := stream.Context()
	var late []*renewed // renewals that others have overtaken
	for queue != nil || len(late) > 0 {
		var next *renewed
		var look <-chan time.Time
		if len(late) > 0 {
			look = time.After(inOrderTimeout)
		}
		select {
		case w, ok := <-queue:
			if next = w; !ok {
				queue = nil
			}
		case <-look:
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		case <-s.rt.shutdown.Done():
			return rangeclient.TimeoutError(ctx, nil)
		}
		if next != nil {
			// Responses about one lease stay in order.
			done := !slices.ContainsFunc(late, func(w *renewed) bool { return w.resp.ID == next.resp.ID })
			var err error
			if done {
				done, err = s.await(ctx, next, len(late) < keepAliveWindow)
			}
			if done && err == nil {
				err = s.send(stream, next)
			}
			if err != nil {
				return err
			}
			if !done {
				late = append(late, next)
			}
		}
		var err error
		if late, err = s.sendLate(stream, late); err != nil {
			return err
		}
	}
	return nil
}

// sendLate sends the late responses that are ready, and returns the others.
func (s *leaseServer) sendLate(stream pb.Lease_LeaseKeepAliveServer, late []*renewed) (left []*renewed, err error) {
	var pending []int64
	left = slices.DeleteFunc(late, func(w *renewed) bool {
		done := err == nil && !slices.Contains(pending, w.resp.ID)
		if done {
			select {
			case <-w.done:
			default:
				done = false
			}
		}
		if !done {
			pending = append(pending, w.resp.ID)
			return false
		}
		if w.resp.TTL == 0 {
			w.resp.Header = s.rt.header() // the lease no longer exists, so a newer header is correct
		}
		err = s.send(stream, w)
		return true
	})
	return left, err
}

// await waits for a renewal. If mayPass is set, it returns false after inOrderTimeout, so that other
// renewals can overtake this one.
func (s *leaseServer) await(ctx context.Context, w *renewed, mayPass bool) (done bool, err error) {
	select {
	case <-w.done:
		return true, nil
	default:
	}
	var pass <-chan time.Time
	if mayPass {
		pass = time.After(time.Until(w.begun.Add(inOrderTimeout)))
	}
	select {
	case <-w.done:
		return true, nil
	case <-pass:
		return false, nil
	case <-ctx.Done():
		return false, status.FromContextError(ctx.Err()).Err()
	case <-s.rt.shutdown.Done():
		return false, rangeclient.TimeoutError(ctx, nil)
	}
}

func (s *leaseServer) send(stream pb.Lease_LeaseKeepAliveServer, w *renewed) error {
	if w.err != nil {
		return rangeclient.ReadError(stream.Context(), w.err)
	}
	return stream.Send(w.resp)
}

// leaseKeys checks permissions for the keys of leases. It implements guard.Leases.
type leaseKeys struct{ rt *Router }

// Permitted implements guard.Leases.
func (l leaseKeys) Permitted(
	ctx context.Context, id int64, check func(keys ids.Span) error,
) (reach any, refusal, err error) {
	if l.rt.leases == nil {
		return nil, nil, errNoLeases
	}
	reach, refusal, err = l.rt.leases.Permitted(ctx, id, check)
	if err != nil {
		return nil, nil, rangeclient.ReadError(ctx, err)
	}
	return reach, refusal, nil
}

// AllPermitted implements guard.Leases.
func (l leaseKeys) AllPermitted(ctx context.Context, check func(keys ids.Span) error) (refusal, err error) {
	if l.rt.leases == nil {
		return nil, errNoLeases
	}
	refusal, err = l.rt.leases.AllPermitted(ctx, check)
	if err != nil {
		return nil, rangeclient.ReadError(ctx, err)
	}
	return refusal, nil
}
