package sim

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
)

// clientPorts gives each process a client port in memory. Unlike a direct call of a service, a request to the port
// passes the gRPC server, its fast path and the permission checks.
type clientPorts struct {
	mu     sync.Mutex
	byNode map[int]clientPort // guarded by mu
}

type clientPort struct {
	listener *bufconn.Listener
	conn     *grpc.ClientConn
}

func dialPort(l *bufconn.Listener) clientPort {
	conn, err := grpc.NewClient("passthrough:///localhost", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }),
		grpc.WithDisableRetry(), grpc.WithStaticStreamWindowSize(1<<20), grpc.WithStaticConnWindowSize(1<<20),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: time.Second, Multiplier: 1, MaxDelay: time.Second}, MinConnectTimeout: time.Hour,
		}))
	if err != nil {
		panic(err) // the options are valid
	}
	return clientPort{l, conn}
}

// listen opens the port for the next process of node i.
func (ps *clientPorts) listen(i int, cfg *node.Config) {
	port := dialPort(bufconn.Listen(16 << 10))
	cfg.Headless, cfg.Gateway, cfg.Console, cfg.OwnerSocket = false, false, false, node.OwnerSocketNever
	cfg.ClientListeners = []net.Listener{port.listener}
	ps.mu.Lock()
	old := ps.byNode[i]
	ps.byNode[i] = port
	ps.mu.Unlock()
	old.close()
}

func (p clientPort) close() {
	if p.conn != nil {
		_ = p.conn.Close()
	}
}

// close must follow the end of the cluster.
func (ps *clientPorts) close() {
	for _, p := range ps.byNode {
		p.close()
	}
}

// endpoint is a client of one node. Its calls wait while the node is paused, and fail when the process dies.
type endpoint struct {
	n     *Node
	ports *clientPorts
}

func (e endpoint) kv() pb.KVClient                   { return pb.NewKVClient(e) }
func (e endpoint) lease() pb.LeaseClient             { return pb.NewLeaseClient(e) }
func (e endpoint) maintenance() pb.MaintenanceClient { return pb.NewMaintenanceClient(e) }
func (e endpoint) admin() pontoonpb.AdminClient      { return pontoonpb.NewAdminClient(e) }

// atPort calls f with the port of the node's current process, and with the credentials that call has chosen.
func atPort[T any](ctx context.Context, e endpoint, f func(context.Context, clientPort) (T, error)) (T, error) {
	return call(ctx, e.n, func(ctx context.Context, _ *node.Node) (T, error) {
		e.ports.mu.Lock()
		port := e.ports.byNode[e.n.index]
		e.ports.mu.Unlock()
		credentials, _ := metadata.FromIncomingContext(ctx)
		others, _ := metadata.FromOutgoingContext(ctx)
		return f(metadata.NewOutgoingContext(ctx, metadata.Join(credentials, others)), port)
	})
}

// Invoke implements grpc.ClientConnInterface.
func (e endpoint) Invoke(ctx context.Context, method string, req, resp any, _ ...grpc.CallOption) error {
	return errorOf(atPort(ctx, e, func(ctx context.Context, p clientPort) (any, error) {
		return nil, p.conn.Invoke(ctx, method, req, resp)
	}))
}

// NewStream implements grpc.ClientConnInterface.
func (endpoint) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, status.Error(codes.Unimplemented, "sim: use Node.Watch, Node.KeepAlive or atPort for a stream")
}

// rangeStream returns the chunks of a RangeStream call as one response.
func (e endpoint) rangeStream(ctx context.Context, req *pb.RangeRequest) (*pb.RangeResponse, error) {
	return atPort(ctx, e, func(ctx context.Context, p clientPort) (*pb.RangeResponse, error) {
		stream, err := pb.NewKVClient(p.conn).RangeStream(ctx, req)
		whole := &pb.RangeResponse{}
		for err == nil {
			var chunk *pb.RangeStreamResponse
			if chunk, err = stream.Recv(); err == nil {
				proto.Merge(whole, chunk.RangeResponse)
			}
		}
		if err == io.EOF {
			return whole, nil
		}
		return nil, err
	})
}

// keepAliveOnce renews a lease on a stream of its own.
func (e endpoint) keepAliveOnce(ctx context.Context, id int64) (*pb.LeaseKeepAliveResponse, error) {
	return atPort(ctx, e, func(ctx context.Context, p clientPort) (*pb.LeaseKeepAliveResponse, error) {
		stream, err := pb.NewLeaseClient(p.conn).LeaseKeepAlive(ctx)
		if err != nil {
			return nil, err
		}
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv returns the error
		return stream.Recv()
	})
}

// logIn authenticates as a new client does: on a connection of its own, and without a token.
func (e endpoint) logIn(ctx context.Context, req *pb.AuthenticateRequest) error {
	return errorOf(atPort(ctx, e, func(ctx context.Context, p clientPort) (*pb.AuthenticateResponse, error) {
		own := dialPort(p.listener)
		defer own.close()
		return pb.NewAuthClient(own.conn).Authenticate(metadata.NewOutgoingContext(ctx, nil), req)
	}))
}

// probe returns nil if an HTTP probe such as /health succeeds.
func (e endpoint) probe(ctx context.Context, path string) error {
	return errorOf(atPort(ctx, e, func(ctx context.Context, p clientPort) (any, error) {
		transport := &http.Transport{
			DisableKeepAlives: true,
			DialContext:       func(context.Context, string, string) (net.Conn, error) { return p.listener.DialContext(ctx) },
		}
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://localhost"+path, nil)
		if err != nil {
			return nil, err
		}
		resp, err := transport.RoundTrip(req)
		if err != nil {
			return nil, err
		}
		defer func() { _ = resp.Body.Close() }()
		if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("%s of node %d: %s: %s", path, e.n.index, resp.Status, body)
		}
		return nil, nil
	}))
}
