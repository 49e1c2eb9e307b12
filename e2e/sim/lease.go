package sim

import (
	"context"
	"io"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// Lease returns the node's Lease service, as a connected client uses it. KeepAlive opens streams.
func (n *Node) Lease() pb.LeaseServer { return leases{n: n} }

type leases struct {
	pb.UnimplementedLeaseServer
	n *Node
}

func (l leases) LeaseGrant(ctx context.Context, r *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	return call(ctx, l.n, func(ctx context.Context, n *node.Node) (*pb.LeaseGrantResponse, error) {
		return n.Lease().LeaseGrant(ctx, r)
	})
}

func (l leases) LeaseRevoke(ctx context.Context, r *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	return call(ctx, l.n, func(ctx context.Context, n *node.Node) (*pb.LeaseRevokeResponse, error) {
		return n.Lease().LeaseRevoke(ctx, r)
	})
}

func (l leases) LeaseTimeToLive(
	ctx context.Context, r *pb.LeaseTimeToLiveRequest,
) (*pb.LeaseTimeToLiveResponse, error) {
	return call(ctx, l.n, func(ctx context.Context, n *node.Node) (*pb.LeaseTimeToLiveResponse, error) {
		return n.Lease().LeaseTimeToLive(ctx, r)
	})
}

func (l leases) LeaseLeases(ctx context.Context, r *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	return call(ctx, l.n, func(ctx context.Context, n *node.Node) (*pb.LeaseLeasesResponse, error) {
		return n.Lease().LeaseLeases(ctx, r)
	})
}

// duplex is a client's side of a call with a stream in each direction. Its form is that of etcd's own
// clients. One goroutine may send while another receives.
type duplex[Req, Resp any] struct {
	grpc.ClientStream
	n      *Node
	p      *process
	ctx    context.Context
	cancel context.CancelFunc
	reqs   chan *Req
	resps  chan *Resp
	done   chan struct{} // closed when the call has ended; err is set before
	err    error
}

// open begins a call. The call is refused while the node is down, and waits while it is suspended. It ends
// with the process, whatever is under way. The caller must end it by its context.
func open[Req, Resp any](
	ctx context.Context, n *Node, serve func(*node.Node, *serverSide[Req, Resp]) error,
) (*duplex[Req, Resp], error) {
	p, err := n.gate(ctx, true)
	if err != nil {
		return nil, err
	}
	d := &duplex[Req, Resp]{
		n: n, p: p, reqs: make(chan *Req, 16), resps: make(chan *Resp, watchWindow), done: make(chan struct{}),
	}
	d.ctx, d.cancel = context.WithCancel(n.c.login(ctx))
	serving, stop := context.WithCancel(d.ctx)
	unhook := context.AfterFunc(p.ctx, stop)
	n.c.wg.Go(func() {
		p.group.Enter()
		defer p.calls.Done()
		defer unhook()
		defer stop()
		d.err = serve(p.node, &serverSide[Req, Resp]{d: d, ctx: serving})
		close(d.done)
	})
	return d, nil
}

func (d *duplex[Req, Resp]) Context() context.Context { return d.ctx }

func (d *duplex[Req, Resp]) CloseSend() error {
	d.cancel() // the clients here do not read afterwards
	return nil
}

func (d *duplex[Req, Resp]) Send(r *Req) error {
	select {
	case d.reqs <- r:
		return nil
	case <-d.p.dead:
	case <-d.done:
	case <-d.ctx.Done():
	}
	return io.EOF
}

func (d *duplex[Req, Resp]) Recv() (*Resp, error) {
	select {
	case r := <-d.resps:
		return r, nil
	case <-d.p.dead:
		return nil, ErrReset
	case <-d.ctx.Done():
		return nil, status.FromContextError(d.ctx.Err()).Err()
	case <-d.done:
	}
	select { // first what was sent before the end
	case r := <-d.resps:
		return r, nil
	default:
	}
	if d.err == nil {
		return nil, io.EOF
	}
	return nil, status.Convert(d.err).Err()
}

// serverSide is the node's side.
type serverSide[Req, Resp any] struct {
	grpc.ServerStream
	d   *duplex[Req, Resp]
	ctx context.Context
}

func (s *serverSide[Req, Resp]) Context() context.Context { return s.ctx }

func (s *serverSide[Req, Resp]) Recv() (*Req, error) {
	select {
	case r := <-s.d.reqs:
		// What is sent to a machine that sleeps arrives when it wakes up.
		if q, err := s.d.n.gate(s.ctx, false); err != nil || q != s.d.p {
			return nil, ErrReset
		}
		return r, nil
	case <-s.ctx.Done():
		return nil, status.FromContextError(s.ctx.Err()).Err()
	}
}

// Send delivers a response, unless the process is dead. A dead process may still run, but none of its
// messages arrive.
func (s *serverSide[Req, Resp]) Send(r *Resp) error {
	if q, err := s.d.n.gate(s.ctx, false); err != nil || q != s.d.p {
		return ErrReset
	}
	select {
	case s.d.resps <- r:
		return nil
	case <-s.ctx.Done():
		return status.FromContextError(s.ctx.Err()).Err()
	case <-s.d.p.dead:
		return ErrReset
	}
}
