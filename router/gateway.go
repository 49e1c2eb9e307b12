package router

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"github.com/pontoon-kv/pontoon/router/guard"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdgw "go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
)

// loopback connects the node to its own server, without a socket. The gateway and the recipes have one each:
// the server must not mistake what clients send in JSON for what a recipe says of its client.
type loopback struct {
	conn *grpc.ClientConn
	pipe *pipeListener
}

// newLoopback makes a connection. mark is applied to the server's end.
func newLoopback(mark func(net.Conn) net.Conn, opts ...grpc.DialOption) (*loopback, error) {
	l := &loopback{pipe: newPipeListener(mark)}
	var err error
	l.conn, err = grpc.NewClient("passthrough:///gateway", append(opts,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.pipe.dial(ctx) }),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<31-1)))...)
	return l, err
}

func (l *loopback) close() {
	_ = l.conn.Close()
	_ = l.pipe.Close()
}

// gateway serves the JSON form of the API. It translates requests to gRPC and calls the node's own server.
type gateway struct {
	mux    *gw.ServeMux
	cancel context.CancelFunc
}

// newGateway makes a gateway that calls the server at conn. The caller must close it.
func newGateway(conn *grpc.ClientConn) (*gateway, error) {
	g := &gateway{mux: newJSONMux()}
	var ctx context.Context
	ctx, g.cancel = context.WithCancel(context.Background())
	for _, register := range []func(context.Context, *gw.ServeMux, *grpc.ClientConn) error{
		etcdgw.RegisterKVHandler, etcdgw.RegisterWatchHandler, etcdgw.RegisterLeaseHandler,
		etcdgw.RegisterClusterHandler, etcdgw.RegisterMaintenanceHandler, etcdgw.RegisterAuthHandler,
	} {
		if err := register(ctx, g.mux, conn); err != nil {
			g.cancel()
			return nil, err
		}
	}
	if err := errors.Join(handleRecipes(g.mux, conn), handleAdmin(g.mux, conn)); err != nil {
		g.cancel()
		return nil, err
	}
	return g, nil
}

// ServeHTTP implements http.Handler.
func (g *gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) { g.mux.ServeHTTP(w, r) }

// Close releases the gateway's handlers.
func (g *gateway) Close() { g.cancel() }

func newJSONMux() *gw.ServeMux {
	json := &gw.JSONPb{
		MarshalOptions:   protojson.MarshalOptions{UseProtoNames: true},
		UnmarshalOptions: protojson.UnmarshalOptions{DiscardUnknown: true},
	}
	return gw.NewServeMux(gw.WithErrorHandler(jsonError), gw.WithMarshalerOption(gw.MIMEWildcard,
		&gw.HTTPBodyMarshaler{Marshaler: boundedJSON{json, jsonBytesMax}}))
}

// jsonBytesMax bounds a request in JSON, which is in memory as a whole. It is several times the largest
// request that a node can be configured to take.
const jsonBytesMax = 64 << 20

// boundedJSON is JSON whose requests have at most max bytes. A stream may have any number of them.
type boundedJSON struct {
	*gw.JSONPb
	max int
}

// NewDecoder implements runtime.Marshaler of the gateway.
func (j boundedJSON) NewDecoder(r io.Reader) gw.Decoder {
	bounded := &boundedReader{r: r}
	d := j.JSONPb.NewDecoder(bounded)
	return gw.DecoderFunc(func(v any) error {
		bounded.left = j.max
		if body, ok := r.(*jsonBody); ok {
			return body.decode(func() error { return d.Decode(v) })
		}
		return d.Decode(v)
	})
}

// boundedReader fails when the bytes that are left have been read.
type boundedReader struct {
	r    io.Reader
	left int
}

// Read implements io.Reader.
func (b *boundedReader) Read(p []byte) (int, error) {
	if b.left <= 0 {
		return 0, rpctypes.ErrRequestTooLarge
	}
	n, err := b.r.Read(p[:min(len(p), b.left)])
	b.left -= n
	return n, err
}

// NewJSON returns the JSON form of the API of the cluster that conn reaches, without locks and elections. Its
// paths are those of a node.
func NewJSON(conn grpc.ClientConnInterface) (http.Handler, error) {
	mux, ctx := newJSONMux(), context.Background()
	return mux, errors.Join(
		etcdgw.RegisterKVHandlerClient(ctx, mux, pb.NewKVClient(conn)),
		etcdgw.RegisterWatchHandlerClient(ctx, mux, pb.NewWatchClient(conn)),
		etcdgw.RegisterLeaseHandlerClient(ctx, mux, pb.NewLeaseClient(conn)),
		etcdgw.RegisterClusterHandlerClient(ctx, mux, pb.NewClusterClient(conn)),
		etcdgw.RegisterMaintenanceHandlerClient(ctx, mux, pb.NewMaintenanceClient(conn)),
		etcdgw.RegisterAuthHandlerClient(ctx, mux, pb.NewAuthClient(conn)),
		handleAdmin(mux, conn))
}

// pipeListener accepts connections from the same process, without a socket.
type pipeListener struct {
	mark  func(net.Conn) net.Conn // nil: nothing
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func newPipeListener(mark func(net.Conn) net.Conn) *pipeListener {
	return &pipeListener{mark: mark, conns: make(chan net.Conn), done: make(chan struct{})}
}

func (l *pipeListener) dial(ctx context.Context) (net.Conn, error) {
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
func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

// Addr implements net.Listener.
func (l *pipeListener) Addr() net.Addr { return pipeAddr{} }

type pipeAddr struct{}

func (pipeAddr) Network() string { return guard.InMemory }
func (pipeAddr) String() string  { return "gateway" }
