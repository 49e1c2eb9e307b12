// Package sendbuf accounts for the memory of responses that clients have not read yet.
//
// gRPC keeps an answer in memory until the client has taken it, long after the handler has returned. So large
// answers are counted until then:
//
//	handler ─► Tracker.Unary: envelope{message, answer} ─► codec: buffers that belong to the answer
//	                                                            │
//	             budget ◄── answer.Put ◄── gRPC has written a buffer, or has given it up
package sendbuf

import (
	"cmp"
	"context"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/kvwire"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/proto" // the codec that is called here
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

const (
	// CountedBytes is the size from which on an answer is counted until it is sent.
	CountedBytes = 16 << 10
	// blockBytes is the size of the buffers of a list. gRPC returns each as soon as it is written.
	blockBytes = 128 << 10
	// bufferMin is large enough that gRPC returns the buffer: it does not return those of 1 KiB.
	bufferMin = 2 << 10
	// StalledAfter is how long a client may take nothing of an answer while others wait for its memory, if
	// that is more than stalledMin.
	StalledAfter = 10 * time.Second
	stalledMin   = 1 << 20
	// RelieveEvery is the interval at which Relieve looks for stalled clients.
	RelieveEvery = time.Second / 2
)

// Tracker has the answers that wait for their clients.
type Tracker struct {
	budget *budget.Broker
	log    *zap.Logger
	isList func(req any) bool
	blocks sync.Pool // *[]byte of blockBytes
	mu     sync.Mutex
	conns  map[*clientConn]struct{} // guarded by mu: those with answers that wait
}

// NewTracker counts answers against a budget. isList selects the requests whose handlers get a Pending.
func NewTracker(b *budget.Broker, log *zap.Logger, isList func(req any) bool) *Tracker {
	return &Tracker{budget: b, log: log, isList: isList, conns: map[*clientConn]struct{}{}}
}

// answer is the memory of one answer. It is the pool of its buffers, to which gRPC returns them.
//
// If a connection breaks, gRPC forgets the buffers that it has not written. They are garbage then, and so is
// the answer. Its clean-up gives back what is left.
type answer struct {
	u    *Tracker
	held *held
	list *List // nil: the answer is one message
}

// held is what an answer still holds. It does not keep the answer in memory.
type held struct {
	conn    *clientConn // nil: unknown
	answer  weak.Pointer[answer]
	mu      sync.Mutex
	grant   budget.Grant // guarded by mu
	buffers int          // guarded by mu: those that gRPC has not returned
	moved   time.Time    // guarded by mu: when gRPC last took or returned a buffer
}

// newAnswer makes an answer with the memory that it has. list is nil if the answer is one message.
func (u *Tracker) newAnswer(ctx context.Context, g budget.Grant, list *List) *answer {
	a := &answer{u: u, held: &held{conn: connOf(ctx), grant: g, moved: time.Now()}, list: list}
	if list != nil {
		list.answer = a
	}
	a.held.answer = weak.Make(a)
	runtime.AddCleanup(a, (*held).end, a.held)
	if c := a.held.conn; c != nil && !c.add(a.held) {
		a.held.end()
	}
	return a
}

// Get implements mem.BufferPool. The buffer is empty.
func (a *answer) Get(n int) *[]byte {
	if n <= blockBytes && n > blockBytes*3/4 {
		if b, ok := a.u.blocks.Get().(*[]byte); ok {
			return b
		}
		n = blockBytes
	}
	b := make([]byte, 0, max(n, bufferMin))
	return &b
}

// Put implements mem.BufferPool.
func (a *answer) Put(b *[]byte) {
	a.held.returned(int64(cap(*b)))
	if cap(*b) == blockBytes {
		*b = (*b)[:0]
		a.u.blocks.Put(b)
	}
}

// marshal puts a message into a buffer.
func (a *answer) marshal(m proto.Message) (b *[]byte, err error) {
	b = a.Get(proto.Size(m))
	*b, err = (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend((*b)[:0], m)
	return b, err
}

// share encodes a chunk of a RangeStream without copying its values. Only the last byte is in a buffer of the answer:
// when gRPC frees that buffer, it has finished with all the other pieces.
func (a *answer) share(chunk *pb.RangeResponse) (mem.BufferSlice, error) {
	const responseField = 1 // of RangeStreamResponse
	pieces, err := kvwire.Encode(responseField, chunk)
	if err != nil {
		a.held.end()
		return nil, err
	}
	last, end := &pieces[len(pieces)-1], a.Get(1)
	*last, *end = (*last)[:len(*last)-1], append(*end, (*last)[len(*last)-1])
	data := make(mem.BufferSlice, 0, len(pieces)+1)
	for _, p := range pieces {
		if len(p) > 0 {
			data = append(data, mem.SliceBuffer(p))
		}
	}
	data = append(data, mem.NewBuffer(end, a))
	a.held.sending(1, int64(data.Len()))
	return data, nil
}

// give hands over the memory that the answer was read with.
func (h *held) give(g budget.Grant) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.grant = g
}

// sending notes that gRPC gets buffers with some bytes. What the answer holds above that was for the message,
// which is not needed any more.
func (h *held) sending(buffers int, bytes int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.buffers, h.moved = buffers, time.Now()
	h.grant.Return(max(0, h.grant.Bytes()-bytes))
}

// returned notes that gRPC has returned a buffer with some bytes.
func (h *held) returned(bytes int64) {
	h.mu.Lock()
	h.moved = time.Now()
	h.buffers--
	h.grant.Return(min(bytes, h.grant.Bytes()))
	last := h.buffers <= 0
	h.mu.Unlock()
	if last {
		h.end()
	}
}

// dropped gives back the memory of a dropped block. Negative bytes are those of a block that was read again.
func (h *held) dropped(bytes int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if bytes < 0 {
		h.grant.Hold(-bytes)
		return
	}
	h.grant.Return(min(bytes, h.grant.Bytes()))
}

// end gives back everything.
func (h *held) end() {
	h.mu.Lock()
	h.grant.Done()
	h.mu.Unlock()
	if h.conn != nil {
		h.conn.remove(h)
	}
}

// envelope is a message with its answer, on the way from the handler to the codec.
type envelope struct {
	message proto.Message
	answer  *answer
}

// Codec is gRPC's own, except for envelopes.
type Codec struct{ encoding.CodecV2 }

// NewCodec returns the codec that a server with a Tracker needs.
func NewCodec() Codec { return Codec{encoding.GetCodecV2("proto")} }

// Marshal implements encoding.CodecV2.
func (c Codec) Marshal(v any) (mem.BufferSlice, error) {
	e, ok := v.(*envelope)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	a := e.answer
	if chunk, ok := e.message.(*pb.RangeStreamResponse); ok {
		return a.share(chunk.RangeResponse)
	}
	b, err := a.marshal(e.message)
	if err != nil {
		a.held.end()
		return nil, err
	}
	data, bytes := mem.BufferSlice{mem.NewBuffer(b, a)}, int64(cap(*b))
	if a.list != nil {
		data, bytes = append(data, a.list.buffers()...), bytes+a.list.bytes
	}
	a.held.sending(len(data), bytes)
	return data, nil
}

// Unary keeps count of the answers of unary calls. next is the next interceptor.
func (u *Tracker) Unary(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(
		ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
	) (any, error) {
		var list *Pending
		if u.isList(req) {
			list = &Pending{u: u}
			ctx = context.WithValue(ctx, pendingKey{}, list)
		}
		resp, err := next(ctx, req, info, handler)
		if err != nil {
			return resp, err
		}
		m, ok := resp.(proto.Message)
		switch {
		case list != nil && list.answer != nil:
			return &envelope{m, list.answer}, nil
		case ok && SizeOf(m) >= CountedBytes:
			return u.Count(ctx, budget.Reads, m), nil
		}
		return resp, nil
	}
}

// Pending is where the handler of a list leaves its answer for the interceptor.
type Pending struct {
	u      *Tracker
	answer *answer
}

type pendingKey struct{}

// PendingOf returns the Pending of a call, or nil if the caller is in this process.
func PendingOf(ctx context.Context) *Pending {
	p, _ := ctx.Value(pendingKey{}).(*Pending)
	return p
}

// Whole keeps the memory of a response that was read at once, until the response is sent.
func (p *Pending) Whole(ctx context.Context, g budget.Grant) { p.answer = p.u.newAnswer(ctx, g, nil) }

// Count counts a message that is in memory already.
func (u *Tracker) Count(ctx context.Context, c budget.Class, m proto.Message) *envelope {
	return &envelope{m, u.newAnswer(ctx, u.budget.Hold(c, budget.Flow{}, int64(proto.Size(m))), nil)}
}

// Stream keeps count of the messages of streams.
func (u *Tracker) Stream(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(
		srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
	) error {
		c := budget.System
		switch info.FullMethod {
		case pb.Watch_Watch_FullMethodName:
			c = budget.Watches
		case pb.KV_RangeStream_FullMethodName:
			c = budget.Lists
		case pb.Maintenance_Snapshot_FullMethodName, pontoonpb.Admin_SnapshotSave_FullMethodName:
			c = budget.Backups
		}
		return next(srv, &countedStream{ss, u, c}, info, handler)
	}
}

type countedStream struct {
	grpc.ServerStream
	u     *Tracker
	class budget.Class
}

func (s *countedStream) SendMsg(m any) error {
	if p, ok := m.(proto.Message); ok && SizeOf(p) >= CountedBytes {
		m = s.u.Count(s.Context(), s.class, p)
	}
	return s.ServerStream.SendMsg(m)
}

// Relieve makes memory free while requests wait for some. It drops the blocks of lists that clients do not
// take. If that is not possible, it closes the connections of such clients, one at a time.
func (u *Tracker) Relieve(ctx context.Context) {
	for clock.Rest(ctx, RelieveEvery) {
		if u.budget.Waiting(budget.Lists)+u.budget.Waiting(budget.Reads)+u.budget.Waiting(budget.Writes) == 0 {
			continue
		}
		now := time.Now()
		var worst *clientConn
		most := int64(stalledMin)
		for _, c := range u.connections() {
			c.drop(now.Add(-droppedAfter))
			if n, _ := c.unsent(now.Add(-StalledAfter)); n > most {
				worst, most = c, n
			}
		}
		if worst != nil {
			u.log.Warn("closed a connection whose client is not reading responses, to free memory for others",
				zap.Stringer("remote-addr", worst.RemoteAddr()), zap.Int64("bytes", most))
			_ = worst.Close()
		}
	}
}

// connections returns the connections with answers that wait.
func (u *Tracker) connections() []*clientConn {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Collect(maps.Keys(u.conns))
}

// Clients returns the clients with unsent responses, those with most bytes first.
func (u *Tracker) Clients() (all []*pontoonpb.MemoryClient) {
	for _, c := range u.connections() {
		bytes, moved := c.unsent(time.Now())
		if bytes > 0 {
			all = append(all, &pontoonpb.MemoryClient{
				Address: c.RemoteAddr().String(), Unsent: bytes, StalledMs: time.Since(moved).Milliseconds(),
			})
		}
	}
	slices.SortFunc(all, func(a, b *pontoonpb.MemoryClient) int { return cmp.Compare(b.Unsent, a.Unsent) })
	return all
}
