package bootstrap

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// endpoint is one of the nodes behind a peer address. The name of a headless Service resolves to all its pods, and
// gRPC would only ever ask the first.
type endpoint struct {
	addr     string // as configured; TLS verifies its host name
	target   string // IP address and port if resolved, else the host or socket of addr
	resolved bool
}

// endpoints resolves peer addresses. A name that does not resolve yields one endpoint, which is unreachable.
func (d Dialer) endpoints(ctx context.Context, addrs []string) []endpoint {
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	return slices.Concat(concurrently(addrs, func(addr string) (out []endpoint) {
		target, _ := listener.ParsePeer(addr, d.Secure)
		host, port, err := net.SplitHostPort(target)
		if d.LookupHost != nil && err == nil && !strings.HasPrefix(target, listener.SocketPrefix) {
			ips, _ := d.LookupHost(ctx, host) // the request to the unresolved name reports the error
			for _, ip := range slices.Sorted(slices.Values(ips)) {
				out = append(out, endpoint{addr, net.JoinHostPort(ip, port), true})
			}
		}
		if len(out) == 0 {
			out = append(out, endpoint{addr: addr, target: target})
		}
		return out
	})...)
}

// response is the result of Introduce at an endpoint.
type response struct {
	endpoint
	intro *pontoonpb.Introduction
	err   error
	// stalled is set if a process accepted the connection, but did not respond in time.
	stalled bool
}

func (d Dialer) ask(ctx context.Context, e endpoint, req *pontoonpb.IntroduceRequest) response {
	var opts []grpc.DialOption
	var connected atomic.Bool
	if e.resolved {
		opts = append(opts, grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", e.target)
			connected.Store(err == nil)
			return conn, err
		}))
	}
	intro, err := d.Introduce(ctx, e.addr, req, opts...)
	accepted := connected.Load() || strings.HasPrefix(e.target, listener.SocketPrefix)
	return response{e, intro, err, accepted && status.Code(err) == codes.DeadlineExceeded}
}

// askAll asks all endpoints at once.
func (d Dialer) askAll(ctx context.Context, all []endpoint, req *pontoonpb.IntroduceRequest) []response {
	ctx, cancel := context.WithTimeout(ctx, RequestTimeout)
	defer cancel()
	return concurrently(all, func(e endpoint) response { return d.ask(ctx, e, req) })
}

func concurrently[In, Out any](in []In, f func(In) Out) []Out {
	out := make([]Out, len(in))
	var wg sync.WaitGroup
	for i := range in {
		wg.Go(func() { out[i] = f(in[i]) })
	}
	wg.Wait()
	return out
}
