package grpcserver_test

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver"
	"google.golang.org/grpc"
)

// link describes a network path in virtual time. The zero value is infinitely fast.
type link struct {
	rate   int // bytes per second, in each direction
	delay  time.Duration
	stalls []period // in order; nothing is sent during them
}

// period is a time since the network was made.
type period struct{ from, to time.Duration }

// network connects clients to a server through proxies in memory. It is the server's listener.
type network struct {
	t      *testing.T
	start  time.Time
	conns  chan net.Conn
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

type server interface {
	grpc.ServiceRegistrar
	Serve(net.Listener) error
	Stop()
}

var _ server = (*grpcserver.Server)(nil)

// serveNetwork serves a new network until the end of a test in a synctest bubble.
func serveNetwork(t *testing.T, s server) *network {
	n := &network{t: t, start: time.Now(), conns: make(chan net.Conn)}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	register(s)
	n.wg.Go(func() { _ = s.Serve(n) })
	t.Cleanup(func() {
		s.Stop()
		n.cancel()
		n.wg.Wait()
	})
	return n
}

func (n *network) Accept() (net.Conn, error) {
	select {
	case c := <-n.conns:
		return c, nil
	case <-n.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (n *network) Close() error   { n.cancel(); return nil }
func (n *network) Addr() net.Addr { return &net.UnixAddr{Name: "memory"} }

func (n *network) now() time.Duration { return time.Since(n.start) }

func (n *network) sleepUntil(at time.Duration) {
	if at > n.now() {
		select {
		case <-time.After(at - n.now()):
		case <-n.ctx.Done():
		}
	}
}

func (n *network) connect(l link) (net.Conn, error) {
	client, near := net.Pipe()
	far, server := net.Pipe()
	select {
	case n.conns <- server:
	case <-n.ctx.Done():
		return nil, net.ErrClosed
	}
	n.forward(l, near, far)
	n.forward(l, far, near)
	return client, nil
}

// forward copies one direction. Its queue holds what is in flight, so a writer blocks as on a full socket.
func (n *network) forward(l link, from, to net.Conn) {
	type packet struct {
		data []byte
		due  time.Duration
	}
	queue := make(chan packet, 1024)
	context.AfterFunc(n.ctx, func() { _ = from.Close() })
	n.wg.Go(func() {
		defer close(queue)
		for buf := make([]byte, 32<<10); ; {
			size, err := from.Read(buf)
			if err != nil {
				return
			}
			for _, s := range l.stalls {
				if n.now() >= s.from {
					n.sleepUntil(s.to)
				}
			}
			if l.rate > 0 {
				n.sleepUntil(n.now() + time.Duration(size)*time.Second/time.Duration(l.rate))
			}
			queue <- packet{append([]byte(nil), buf[:size]...), n.now() + l.delay}
		}
	})
	n.wg.Go(func() {
		defer to.Close()
		for p := range queue {
			n.sleepUntil(p.due)
			_, _ = to.Write(p.data) // after an error the queue is only drained
		}
	})
}

func (n *network) dial(l link, opts ...grpc.DialOption) *grpc.ClientConn {
	return dial(n.t, "passthrough:///server", append(opts,
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return n.connect(l) }))...)
}

// windows returns a client's options for fixed windows. With 0, gRPC measures the path to choose them.
func windows(size int32) []grpc.DialOption {
	if size == 0 {
		return nil
	}
	return []grpc.DialOption{grpc.WithStaticStreamWindowSize(size), grpc.WithStaticConnWindowSize(size)}
}
