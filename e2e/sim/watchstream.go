package sim

import (
	"context"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// WatchStream is a client's side of a Watch call. One goroutine may send while another receives.
type WatchStream struct {
	// Responses are what the node sends, until Done. A client that does not read them blocks the node, as
	// flow control does.
	Responses chan *pb.WatchResponse

	n      *Node
	p      *process
	ctx    context.Context
	cancel context.CancelFunc
	reqs   chan *pb.WatchRequest
	done   chan struct{}
	err    error
}

// watchWindow is the number of responses under way to a client.
const watchWindow = 4

// Watch begins a Watch call to the node. The call is refused while the node is down, and waits while it is
// suspended. It ends with the process, whatever is under way. The caller must end ctx or call Close.
func (n *Node) Watch(ctx context.Context) (*WatchStream, error) {
	p, err := n.gate(ctx, true)
	if err != nil {
		return nil, err
	}
	s := &WatchStream{
		n: n, p: p, reqs: make(chan *pb.WatchRequest, 16), done: make(chan struct{}),
		Responses: make(chan *pb.WatchResponse, watchWindow),
	}
	s.ctx, s.cancel = context.WithCancel(n.c.login(ctx))
	serving, stop := context.WithCancel(s.ctx)
	unhook := context.AfterFunc(p.ctx, stop)
	n.c.wg.Go(func() {
		p.group.Enter()
		defer p.calls.Done()
		defer unhook()
		defer stop()
		s.err = p.node.Watch().Watch(&watchServerSide{s: s, ctx: serving})
		close(s.done)
	})
	return s, nil
}

// Gone is closed when the process that serves the call dies.
func (s *WatchStream) Gone() <-chan struct{} { return s.p.dead }

// Done is closed when the call has ended. Err then returns its error.
func (s *WatchStream) Done() <-chan struct{} { return s.done }

// Err returns the error of a call that has ended.
func (s *WatchStream) Err() error { return s.err }

// Close ends the call.
func (s *WatchStream) Close() { s.cancel() }

// watchServerSide is the node's side.
type watchServerSide struct {
	grpc.ServerStream
	s   *WatchStream
	ctx context.Context
}

func (w *watchServerSide) Context() context.Context { return w.ctx }

func (w *watchServerSide) Recv() (*pb.WatchRequest, error) {
	select {
	case r, ok := <-w.s.reqs:
		if !ok {
			return nil, io.EOF
		}
		// What is sent to a machine that sleeps arrives when it wakes up.
		if q, err := w.s.n.gate(w.ctx, false); err != nil || q != w.s.p {
			return nil, ErrReset
		}
		return r, nil
	case <-w.ctx.Done():
		return nil, status.FromContextError(w.ctx.Err()).Err()
	}
}

// Send delivers a response, unless the process is dead. A dead process may still run, but none of its
// messages arrive.
func (w *watchServerSide) Send(r *pb.WatchResponse) error {
	if q, err := w.s.n.gate(w.ctx, false); err != nil || q != w.s.p {
		return ErrReset
	}
	select {
	case w.s.Responses <- r:
		return nil
	case <-w.ctx.Done():
		return status.FromContextError(w.ctx.Err()).Err()
	case <-w.s.p.dead:
		return ErrReset
	}
}
