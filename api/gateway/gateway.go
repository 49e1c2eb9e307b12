// Package gateway serves the JSON form of the API over HTTP and WebSockets, by calling a gRPC server. It also has
// the middleware for all requests that come through Go's HTTP server: origin and host checks (browser.go),
// and admission of request bodies (bodies.go).
package gateway

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"

	gw "github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdgw "go.etcd.io/etcd/api/v3/etcdserverpb/gw"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

// Gateway serves the JSON form of the API. It translates requests to gRPC and calls the node's own server.
type Gateway struct {
	mux    *gw.ServeMux
	cancel context.CancelFunc
}

// New makes a gateway that calls the server at conn. The caller must close it.
func New(conn *grpc.ClientConn) (*Gateway, error) {
	g := &Gateway{mux: newJSONMux()}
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
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) { g.mux.ServeHTTP(w, r) }

// Close releases the gateway's handlers.
func (g *Gateway) Close() { g.cancel() }

// Unavailable rejects a request with gRPC's code for "try again", in the request's protocol. Some clients, such as
// Patroni, take a response without that code as final, whatever its HTTP status.
func Unavailable(w http.ResponseWriter, r *http.Request, reason string) {
	if IsGRPC(r) {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Grpc-Status", strconv.Itoa(int(codes.Unavailable)))
		w.Header().Set("Grpc-Message", reason)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusServiceUnavailable)
	_, _ = w.Write(unavailableJSON(reason))
}

func unavailableJSON(reason string) []byte {
	b, _ := protojson.Marshal(status.New(codes.Unavailable, reason).Proto()) // a number and a text always marshal
	return b
}

// IsGRPC reports whether a request is a gRPC call.
func IsGRPC(r *http.Request) bool {
	return r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
}

func newJSONMux() *gw.ServeMux {
	json := &gw.JSONPb{
		UseProtoNames:  true,
		DiscardUnknown: true,
	}
	return gw.NewServeMux(gw.WithErrorHandler(jsonError), gw.WithMarshalerOption(gw.MIMEWildcard,
		&gw.HTTPBodyMarshaler{Marshaler: boundedJSON{json, jsonBytesMax}}))
}

// jsonBytesMax limits a JSON request, which is buffered whole. It is several times the largest request that a node
// can be configured to accept.
const jsonBytesMax = 64 << 20

// boundedJSON is a JSON marshaler that limits each request to max bytes. A stream may have any number of requests.
type boundedJSON struct {
	*gw.JSONPb
	max int
}

// NewDecoder implements runtime.Marshaler of the gateway.
func (j boundedJSON) NewDecoder(r io.Reader) gw.Decoder {
	bounded := &boundedReader{r: r}
	d := j.JSONPb.NewDecoder(bounded).(gw.DecoderWrapper)
	return gw.DecoderFunc(func(v any) error {
		bounded.left = j.max
		body, gated := r.(*jsonBody)
		m, ok := v.(proto.Message)
		if !gated || !ok {
			return d.Decode(v)
		}
		text, err := body.next(d.Decoder)
		if err != nil {
			return err
		}
		if err := j.UnmarshalOptions.Unmarshal(text, m); err != nil {
			return err
		}
		return checkFields(text, m)
	})
}

// boundedReader fails once it has read left bytes.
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
