package sendbuf

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
)

// valueSource answers each request with a new value, whose size is the request's watch ID. Like package watch, it waits
// for memory. A stream owes its response to a request with a start revision.
type valueSource struct {
	pb.UnimplementedWatchServer
	memory *budget.Broker
}

func (s *valueSource) Watch(out pb.Watch_WatchServer) error {
	var owed atomic.Bool
	owes := owed.Load
	budget.HandoffOf(out.Context()).Owes.Store(&owes)
	for {
		req, err := out.Recv()
		if err != nil {
			return err
		}
		owed.Store(req.GetCreateRequest().StartRevision > 0)
		if err := s.send(out, req.GetCreateRequest().WatchId); err != nil {
			return err
		}
		owed.Store(false)
	}
}

func (s *valueSource) send(out pb.Watch_WatchServer, bytes int64) error {
	ctx := out.Context()
	if bytes >= CountedBytes {
		handoff := budget.HandoffOf(ctx)
		memory := s.memory.NewResponse(budget.Party{}, handoff, false)
		defer memory.Release()
		if err := memory.Reserve(ctx, bytes, time.Now()); err != nil {
			return err
		}
		memory.Add(budget.Footprint{Private: bytes})
		handoff.Memory = memory
		defer func() { handoff.Memory = nil }()
	}
	value := make([]byte, bytes)
	rand.Read(value)
	return out.Send(&pb.WatchResponse{Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Value: value}}}})
}

// pacedConn reads at a rate.
type pacedConn struct {
	net.Conn
	bytesPerSecond int
}

func (c pacedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), 8<<10)])
	time.Sleep(time.Duration(n) * time.Second / time.Duration(c.bytesPerSecond))
	return n, err
}

const fastLink = 1 << 30

// onBothServers runs f with each gRPC server. dial returns a client with its own connection, over a link of a given rate.
func onBothServers(t *testing.T, f func(t *testing.T, u *Tracker, grpcGo bool, dial func(bytesPerSecond int) pb.WatchClient)) {
	for _, grpcGo := range []bool{false, true} {
		t.Run(fmt.Sprint("grpc-go=", grpcGo), func(t *testing.T) {
			withRelief(t, func(t *testing.T, u *Tracker) {
				server, l := newStreamServer(u, grpcGo), bufconn.Listen(8<<10)
				pb.RegisterWatchServer(server, &valueSource{memory: u.budget})
				go func() { _ = server.Serve(l) }()
				t.Cleanup(func() {
					server.Stop()
					time.Sleep(time.Minute) // for the paced reads
				})
				f(t, u, grpcGo, func(bytesPerSecond int) pb.WatchClient { return dialPaced(t, l, bytesPerSecond) })
			})
		})
	}
}

func dialPaced(t *testing.T, l *bufconn.Listener, bytesPerSecond int) pb.WatchClient {
	conn, err := grpc.NewClient("passthrough:///node", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64*mib)),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			conn, err := l.DialContext(ctx)
			return pacedConn{conn, bytesPerSecond}, err
		}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return pb.NewWatchClient(conn)
}

func requestValue(s pb.Watch_WatchClient, bytes int64) error {
	create := &pb.WatchCreateRequest{WatchId: bytes}
	return s.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
}

// ask opens a stream and requests two values, because grpc-go counts a compressed response only while it blocks the next.
func ask(t *testing.T, client pb.WatchClient, bytes int64, opts ...grpc.CallOption) pb.Watch_WatchClient {
	s, err := client.Watch(t.Context(), opts...)
	for i := 0; i < 2 && err == nil; i++ {
		err = requestValue(s, bytes)
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// keepActive reads a value each second, on a stream of its own. The channel gets the error that ends this.
func keepActive(t *testing.T, client pb.WatchClient, bytes int64) <-chan error {
	s, ended := ask(t, client, bytes), make(chan error, 1)
	go func() {
		for ; ; time.Sleep(time.Second) {
			if _, err := s.Recv(); err != nil {
				ended <- err
				return
			}
			_ = requestValue(s, bytes) // Recv reports the error
		}
	}()
	return ended
}

// Unread streams of an active connection take the overdraft and other memory. They stay until another client needs that
// memory. Then they end with an error that clients retry, and only grpc-go closes their connection.
func TestUnreadStreamsOfActiveConnection(t *testing.T) {
	for name, opts := range map[string][]grpc.CallOption{"plain": nil, "gzip": {grpc.UseCompressor(gzip.Name)}} {
		t.Run(name, func(t *testing.T) {
			onBothServers(t, func(t *testing.T, u *Tracker, grpcGo bool, dial func(int) pb.WatchClient) {
				const oversized = 36 * mib // more than a user may hold
				client := dial(fastLink)
				active := keepActive(t, client, 10)
				first := ask(t, client, oversized, opts...)
				time.Sleep(time.Second)
				for range 5 {
					ask(t, client, 4*mib, opts...)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 5*StalledAfter)
				defer cancel()
				other, err := dial(fastLink).Watch(ctx)
				if err == nil {
					time.Sleep(time.Second)
					_ = requestValue(other, oversized)
					_, err = other.Recv()
				}
				if err != nil {
					t.Fatalf("the client that reads got %v", err)
				}
				for err == nil {
					_, err = first.Recv()
				}
				// gRPC's client reports Internal for a call that ends within a message.
				if code := status.Code(err); code != codes.Unavailable && code != codes.Internal {
					t.Errorf("the unread stream ended with %v", err)
				}
				time.Sleep(StalledAfter) // it has values left to read
				if closed := len(active) > 0; closed != grpcGo {
					t.Errorf("the connection is closed: %v", closed)
				}
			})
		})
	}
}

// needWatchMemory makes a watcher of the streams' user wait whenever they hold any memory, until the test ends.
func needWatchMemory(t *testing.T, u *Tracker) {
	const userShare = testLimit / 2 * 7 / 8 / 2
	time.Sleep(time.Second) // the streams take their memory first
	go func() {
		for waiting := true; waiting; time.Sleep(RelieveEvery / 10) {
			waiter := u.budget.NewResponse(budget.Party{}, &budget.Handoff{}, false)
			waiting = waiter.Reserve(t.Context(), userShare, time.Now()) == nil
			waiter.Release()
		}
	}()
}

// An unread stream stays while nobody waits. Then it ends, although another stream keeps taking large responses.
func TestUnreadStreamBesideBusyOne(t *testing.T) {
	onBothServers(t, func(t *testing.T, u *Tracker, _ bool, dial func(int) pb.WatchClient) {
		client := dial(fastLink)
		keepActive(t, client, 20<<10)
		ask(t, client, mib)
		time.Sleep(3 * StalledAfter)
		if bytes := u.budget.Granted(budget.Watches); bytes < mib {
			t.Errorf("only %d bytes are left while nobody is waiting", bytes)
		}
		needWatchMemory(t, u)
		time.Sleep(2 * RelieveEvery)
		if clients := u.Clients(); len(clients) > 0 {
			t.Errorf("%v is left", clients)
		}
	})
}

// Many streams share a slow link, so each waits longer than StalledAfter for its next frame. None is ended.
func TestStreamsThatShareSlowLink(t *testing.T) {
	onBothServers(t, func(t *testing.T, u *Tracker, _ bool, dial func(int) pb.WatchClient) {
		const streams = 40
		client, results := dial(32<<10), make(chan error, streams)
		for range streams {
			s := ask(t, client, 100<<10)
			go func() {
				_, err := s.Recv()
				if err == nil {
					_, err = s.Recv()
				}
				results <- err
			}()
		}
		needWatchMemory(t, u)
		for range streams {
			if err := <-results; err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A stream is not unread while its last frame is in the socket, behind those of others.
func TestStreamBehindFullSocket(t *testing.T) {
	withRelief(t, func(t *testing.T, u *Tracker) {
		c := &clientConn{Conn: fakeSocket{}, u: u}
		c.track(1)
		_ = http2.NewFramer(c, nil).WriteData(1, false, []byte("its whole window"))
		time.Sleep(StalledAfter)
		c.rotation.delivered(c.frames.offset - 1)
		if c.unreadFor(1) >= StalledAfter {
			t.Error("the stream is unread before the client has its frame")
		}
		time.Sleep(StalledAfter)
		c.rotation.delivered(c.frames.offset)
		if c.unreadFor(1) < StalledAfter {
			t.Error("the stream is not unread afterwards")
		}
	})
}
