// Package announced makes gRPC's own server admit unary requests by their announced length, and all
// requests by their decoded size (decoded.go).
//
// That server reads a whole request before any interceptor runs, and does not tell its length. So the
// connection is observed, without changing a byte, and the read is put off until the request is admitted.
// Until then the client can send only its initial window.
//
//	Conn.Read: HEADERS ─► Tap: ties the call to its stream ─► handler: waits ─► reads ─► unary handler
//	Conn.Read: DATA with the length prefix ─► intake.Gate ──────────────┘
package announced

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/router/internal/intake"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

const (
	frameHeader = 9
	prefixLen   = 5
)

// Conn is the server's end of an HTTP/2 connection.
type Conn struct {
	net.Conn
	sender *intake.Sender
	most   int64 // the server rejects a longer request by its prefix

	// These belong to the goroutine that reads.
	pending []byte // read from the connection, and not yet returned
	err     error  // follows pending
	header  []byte // of the next frame, while it is incomplete
	frame   http2.FrameHeader
	left    int               // bytes of the current frame's payload that are still to come
	opened  http2.FrameHeader // the last HEADERS frame

	mu       sync.Mutex
	requests map[uint32]*request // guarded by mu: those that are still arriving
}

// NewConn observes a connection from its first byte.
func NewConn(c net.Conn, sender *intake.Sender, maxRequestBytes int) *Conn {
	return &Conn{
		Conn: c, sender: sender, most: int64(maxRequestBytes), requests: map[uint32]*request{},
		frame: http2.FrameHeader{Type: http2.FrameSettings}, left: len(http2.ClientPreface), // skipped as a payload
	}
}

// Read implements net.Conn. It ends with the next block of headers. The server reads again only when it has
// handled all that it has, so Tap is called for the newest stream, before any of its data is seen.
func (c *Conn) Read(p []byte) (int, error) {
	if len(c.pending) > 0 {
		n := copy(p, c.pending[:c.scan(c.pending[:min(len(p), len(c.pending))])])
		if c.pending = c.pending[n:]; len(c.pending) == 0 {
			c.pending = nil
		}
		return n, nil
	}
	if c.err != nil {
		return 0, c.err
	}
	got, err := c.Conn.Read(p)
	n := c.scan(p[:got])
	if n < got {
		c.pending, c.err, err = bytes.Clone(p[n:got]), err, nil
	}
	return n, err
}

// scan follows the frames in p, and returns how much of it the server may have.
func (c *Conn) scan(p []byte) (n int) {
	for n < len(p) {
		if c.left == 0 {
			part := min(frameHeader-len(c.header), len(p)-n)
			if c.header, n = append(c.header, p[n:n+part]...), n+part; len(c.header) < frameHeader {
				return n
			}
			h := c.header
			c.frame = http2.FrameHeader{
				Type: http2.FrameType(h[3]), Flags: http2.Flags(h[4]), StreamID: binary.BigEndian.Uint32(h[5:]) << 1 >> 1,
			}
			c.header, c.left = h[:0], int(binary.BigEndian.Uint32(h)>>8)
			if c.frame.Type == http2.FrameHeaders {
				c.opened = c.frame
			}
		}
		part := min(c.left, len(p)-n)
		if c.left -= part; c.frame.Type == http2.FrameData || c.frame.Type == http2.FrameHeaders {
			c.observe(p[n : n+part])
		}
		n += part
		if kind := c.frame.Type; c.left == 0 && (kind == http2.FrameHeaders || kind == http2.FrameContinuation) {
			break
		}
	}
	return n
}

// request is the request of a unary call. It is guarded by Conn.mu.
type request struct {
	prefix   []byte
	missing  int64
	body     *intake.Body
	decided  chan struct{} // closed when the handler can go on
	over     bool          // decided is closed
	rejected bool          // not changed once decided is closed
	cancel   context.CancelFunc
	stop     func() bool // cancels the cleanup that runs at the end of the call
}

type requestKey struct{}

func (r *request) decide(rejected bool) {
	if !r.over {
		r.over, r.rejected = true, rejected
		close(r.decided)
	} else if rejected && !r.rejected {
		r.cancel() // nothing else interrupts the handler's read
	}
}

// observe handles a part of the payload of a DATA or HEADERS frame.
func (c *Conn) observe(p []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.requests[c.frame.StreamID]
	if r == nil {
		return
	}
	// Trailers, padding and requests that end early are rare, and left to the server.
	if c.frame.Type == http2.FrameHeaders || c.frame.Flags.Has(http2.FlagDataPadded) || c.receive(r, p) ||
		c.left == 0 && c.frame.Flags.Has(http2.FlagDataEndStream) {
		delete(c.requests, c.frame.StreamID)
		if r.decide(!r.body.Complete()); r.body == nil {
			r.stop()
		}
	}
}

// receive counts data of a request. It returns true if no more needs to be counted.
func (c *Conn) receive(r *request, p []byte) (done bool) {
	if len(r.prefix) < prefixLen {
		part := min(prefixLen-len(r.prefix), len(p))
		if r.prefix, p = append(r.prefix, p[:part]...), p[part:]; len(r.prefix) < prefixLen {
			return false
		}
		if r.missing = int64(binary.BigEndian.Uint32(r.prefix[1:])); r.missing <= intake.Free || r.missing > c.most {
			return true
		}
		var admitted bool
		r.body, admitted = c.sender.Announce(r.missing, func(admitted bool) {
			c.mu.Lock()
			defer c.mu.Unlock()
			r.decide(!admitted)
		})
		if admitted {
			r.decide(false)
		}
	}
	r.missing -= int64(len(p))
	return !r.body.Receive(int64(len(p))) || r.missing <= 0
}

// Tap must be called by the server's tap.ServerInHandle for each call of a method in Registrar.Methods. It
// returns the call's context.
func (c *Conn) Tap(ctx context.Context) context.Context {
	if c.opened.Flags.Has(http2.FlagHeadersEndStream) {
		return ctx
	}
	r, id := &request{decided: make(chan struct{})}, c.opened.StreamID
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests[id] = r
	r.stop = context.AfterFunc(ctx, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.requests, id)
		r.body.Done()
	})
	ctx, r.cancel = context.WithCancel(ctx)
	return context.WithValue(ctx, requestKey{}, r)
}

// Registrar registers unary methods as streams of one message, because only the handler of a stream decides
// when it reads. Clients see no difference. The server's stream interceptor must pass their calls on.
type Registrar struct {
	Server grpc.ServiceRegistrar
	Unary  grpc.UnaryServerInterceptor
	// Methods gets their full names.
	Methods map[string]bool
}

// RegisterService implements grpc.ServiceRegistrar.
func (g Registrar) RegisterService(d *grpc.ServiceDesc, impl any) {
	changed := *d
	changed.Methods, changed.Streams = nil, slices.Clone(d.Streams)
	for _, m := range d.Methods {
		g.Methods["/"+d.ServiceName+"/"+m.MethodName] = true
		changed.Streams = append(changed.Streams, grpc.StreamDesc{
			StreamName: m.MethodName,
			Handler: func(srv any, ss grpc.ServerStream) error {
				if err := await(ss.Context()); err != nil {
					return err
				}
				resp, err := m.Handler(srv, ss.Context(), ss.RecvMsg, g.Unary)
				if err != nil {
					return err
				}
				return ss.SendMsg(resp)
			},
		})
	}
	g.Server.RegisterService(&changed, impl)
}

// await waits until the request of a call may be read.
func await(ctx context.Context) error {
	r, ok := ctx.Value(requestKey{}).(*request)
	if !ok {
		return nil
	}
	select {
	case <-r.decided:
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	}
	if r.rejected {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}
