package gateway

import (
	"context"
	"net"
	"sync"

	"github.com/pontoon-kv/pontoon/api/guard"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Loopback connects the node to its own server, without a socket. The gateway and the recipes have one each:
// the server must not mistake what clients send in JSON for what a recipe says of its client.
type Loopback struct {
	Conn *grpc.ClientConn
	Pipe *PipeListener
}

// The flow-control windows of a loopback. gRPC would widen a stream's window to 16 MiB, and fill it with messages that
// nothing counts while the stream's client is not reading. A larger message still passes at once when it is read.
const (
	loopbackStreamWindow = 64 << 10
	loopbackConnWindow   = 16 << 20
)

// NewLoopback makes a connection. mark is applied to the server's end.
func NewLoopback(mark func(net.Conn) net.Conn, opts ...grpc.DialOption) (*Loopback, error) {
	l := &Loopback{Pipe: NewPipeListener(mark)}
	var err error
	l.Conn, err = grpc.NewClient("passthrough:///gateway", append(opts,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.Pipe.Dial(ctx) }),
		grpc.WithStaticStreamWindowSize(loopbackStreamWindow), grpc.WithStaticConnWindowSize(loopbackConnWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<31-1)))...)
	return l, err
}

func (l *Loopback) Close() {
	_ = l.Conn.Close()
	_ = l.Pipe.Close()
}

// PipeListener accepts connections from the same process, without a socket.
type PipeListener struct {
	mark  func(net.Conn) net.Conn // nil: nothing
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

// NewPipeListener makes a listener. mark, if not nil, is applied to the server's end of each connection.
func NewPipeListener(mark func(net.Conn) net.Conn) *PipeListener {
	return &PipeListener{mark: mark, conns: make(chan net.Conn), done: make(chan struct{})}
}

// Dial connects to the listener.
func (l *PipeListener) Dial(ctx context.Context) (net.Conn, error) {
	client, server := net.Pipe()
	if l.mark != nil {
		server = l.mark(server)
	}
	select {
	case l.conns <- server:
		return client, nil
	case <-l.done:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (l *PipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *PipeListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

// Addr implements net.Listener.
func (l *PipeListener) Addr() net.Addr { return pipeAddr{} }

type pipeAddr struct{}

func (pipeAddr) Network() string { return guard.InMemory }

func (pipeAddr) String() string { return "gateway" }
