package sendbuf

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
)

// jsonCopies is the memory that a JSON response takes per byte of its protobuf message: the decoded message, and the
// growing text buffer.
const jsonCopies = 4

// Translated is a client interceptor for the gateway's loopback connection. The gateway holds the whole response in
// memory, and then its JSON form. The memory for both is reserved before the response is decoded, without waiting,
// because its bytes have already arrived. It is released when the HTTP request ends.
func (u *Tracker) Translated(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	codec := &translating{Codec: NewCodec(), conn: connOf(ctx)}
	err := invoke(ctx, method, req, reply, cc, append(slices.Clip(opts), grpc.ForceCodecV2(codec))...)
	return cmp.Or(codec.rejected, err)
}

// translating is the codec of one call of the gateway.
type translating struct {
	Codec
	conn     *clientConn // nil: unknown
	rejected error       // gRPC would turn an error of Unmarshal into Internal
}

// Name is empty, because gRPC appends it to the content type, which the gateway passes on as a header. etcd's is
// plain application/grpc.
func (*translating) Name() string { return "" }

// Unmarshal implements encoding.CodecV2.
func (t *translating) Unmarshal(data mem.BufferSlice, into any) error {
	if t.conn != nil && data.Len() >= CountedBytes {
		if t.rejected = t.conn.reserve(jsonCopies * int64(data.Len())); t.rejected != nil {
			return nil
		}
	}
	return t.Codec.Unmarshal(data, into)
}

// reserve takes memory until the connection is closed.
func (c *clientConn) reserve(bytes int64) error {
	u := c.u
	client, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	g := u.budget.Hold(budget.Lists, budget.FlowOf(client, nil), 0)
	if !g.More(bytes) {
		if most := u.budget.Most(budget.Lists); bytes > most {
			return TooLarge(bytes, most)
		}
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	c.add(&held{conn: c, grant: g, moved: time.Now()})
	return nil
}

// writtenBytes is how much of a response must be written to count as progress.
const writtenBytes = 64 << 10

// movingWriter records a client's progress in reading its response.
type movingWriter struct {
	http.ResponseWriter
	conn *clientConn
}

// Unwrap is for http.ResponseController.
func (w movingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Flush implements http.Flusher, which gRPC requires.
func (w movingWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// Write implements http.ResponseWriter.
func (w movingWriter) Write(b []byte) (n int, err error) {
	for err == nil && len(b) > writtenBytes {
		var part int
		part, err = w.ResponseWriter.Write(b[:writtenBytes])
		n, b = n+part, b[part:]
		w.conn.moved()
	}
	if err != nil {
		return n, err
	}
	part, err := w.ResponseWriter.Write(b)
	return n + part, err
}

// moved records that the client is still reading its responses.
func (c *clientConn) moved() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for h := range c.held {
		h.mu.Lock()
		h.moved = time.Now()
		h.mu.Unlock()
	}
}
