package sendbuf

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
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
	codec := &translating{Codec: NewCodec(), ctx: ctx, conn: connOf(ctx)}
	err := invoke(ctx, method, req, reply, cc, append(slices.Clip(opts), grpc.ForceCodecV2(codec))...)
	return cmp.Or(codec.rejected, err)
}

// translating is the codec of one call of the gateway.
type translating struct {
	Codec
	ctx      context.Context
	conn     *clientConn // nil: unknown
	rejected error       // gRPC would turn an error of Unmarshal into Internal
}

// Name is empty, because gRPC appends it to the content type, which the gateway passes on as a header. etcd's is
// plain application/grpc.
func (*translating) Name() string { return "" }

// Unmarshal implements encoding.CodecV2.
func (t *translating) Unmarshal(data mem.BufferSlice, into any) error {
	if t.conn != nil && data.Len() >= CountedBytes {
		md, _ := metadata.FromOutgoingContext(t.ctx) // has the client's token
		t.conn.identify(metadata.NewIncomingContext(t.ctx, md))
		if t.rejected = t.conn.reserve(jsonCopies * int64(data.Len())); t.rejected != nil {
			return nil
		}
	}
	return t.Codec.Unmarshal(data, into)
}

// reserve takes memory until the connection is closed.
func (c *clientConn) reserve(bytes int64) error {
	u := c.u
	owner := c.owner()
	g := u.budget.Hold(budget.Lists, budget.FlowOf(cmp.Or(owner.User, owner.Host), nil), 0)
	if !g.More(bytes) {
		if why, ok := errors.AsType[*budget.RefusedError](g.Refuse(bytes)); ok && why.Large {
			return TooLarge(bytes, u.budget.Most(budget.Lists))
		}
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	h := &held{class: budget.Lists, grant: g}
	h.attach(c)
	return nil
}
