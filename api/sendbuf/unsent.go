// Package sendbuf accounts for the memory of responses that clients have not read yet.
//
// gRPC keeps an answer in memory until the client has taken it, long after the handler has returned. So large
// answers are counted until then:
//
//	handler ─► Tracker.Unary: envelope{message, answer} ─► codec: buffers that belong to the answer
//	                                                            │
//	             budget ◄── answer.Put ◄── gRPC has written a buffer, or has given it up
//
// Streams are in stream.go, and JSON in json.go and relay.go. Each answer belongs to a connection, which records
// whether its client is reading (progress.go). So does each call (unread.go). If the client is not reading, and others
// need the memory, its call is ended or its connection is closed (relieve.go).
package sendbuf

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/pontoon-kv/pontoon/api/grpcserver/grpccompress"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/kvwire"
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
)

// Tracker has the answers that wait for their clients.
type Tracker struct {
	budget *budget.Broker
	log    *zap.Logger
	isList func(req any) bool
	userOf func(context.Context) string
	blocks sync.Pool // *[]byte of blockBytes

	relays    sync.Map // ID → *relay
	lastRelay atomic.Uint64

	mu     sync.Mutex
	conns  map[*clientConn]struct{} // guarded by mu: those with answers that wait
	spared string                   // guarded by mu: see SparedWatch
}

// NewTracker counts answers against a budget. isList selects the requests whose handlers get a Pending. userOf returns
// the user of a call, or "" if it has none.
func NewTracker(b *budget.Broker, log *zap.Logger, isList func(req any) bool, userOf func(context.Context) string) *Tracker {
	return &Tracker{budget: b, log: log, isList: isList, userOf: userOf, conns: map[*clientConn]struct{}{}}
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
	conn     *clientConn // nil: unknown
	call     callRef
	tracked  bool // guarded by conn.mu: the connection follows the progress of call
	answer   weak.Pointer[answer]
	class    budget.Class
	watch    *budget.Handoff  // nil unless the call is a watch
	response *budget.Response // nil unless that has taken memory for the message
	// compressed says that gRPC sends a compressed copy, which is in memory until it returns the last buffer.
	compressed bool
	ended      chan struct{} // closed after release; nil without one

	mu    sync.Mutex
	grant budget.Grant // guarded by mu
	// A stream pays for its messages itself. borrowed is their size, and release is called when they are sent.
	borrowed int64     // guarded by mu
	release  func()    // guarded by mu
	buffers  int       // guarded by mu: those that gRPC has not returned
	moved    time.Time // guarded by mu: when gRPC last took or returned a buffer
}

// newAnswer makes an answer with the memory that it has. list is nil if the answer is one message.
func (u *Tracker) newAnswer(ctx context.Context, h *held, list *List) *answer {
	a := &answer{u: u, held: h, list: list}
	if list != nil {
		list.answer = a
	}
	h.answer = weak.Make(a)
	h.compressed = grpccompress.Enabled(ctx)
	runtime.AddCleanup(a, (*held).end, h)
	if c := connOf(ctx); c != nil {
		c.identify(ctx)
		h.call = c.callOf(ctx)
		h.attach(c)
	}
	return a
}

// attach makes the answer wait for a connection. It ends the answer if that is closed.
func (h *held) attach(c *clientConn) {
	h.conn = c
	h.moved = time.Now()
	if !c.add(h) {
		h.end()
	}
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

// encode returns the buffers of a message, and their memory.
func (a *answer) encode(m proto.Message) (data mem.BufferSlice, bytes int64, err error) {
	const responseField = 1 // of RangeStreamResponse
	var pieces [][]byte
	switch m := m.(type) {
	case *pb.RangeStreamResponse:
		pieces, err = kvwire.Encode(responseField, m.RangeResponse)
	case *pb.WatchResponse:
		pieces, err = kvwire.EncodeWatch(m)
	}
	if err != nil {
		return nil, 0, err
	}
	if len(pieces) > 0 {
		data = a.share(pieces)
		return data, int64(data.Len()), nil
	}
	b, err := a.marshal(m)
	if err != nil {
		return nil, 0, err
	}
	return mem.BufferSlice{mem.NewBuffer(b, a)}, int64(cap(*b)), nil
}

// share returns the buffers of an encoding whose values were not copied. Only the last byte is in a buffer of the
// answer: when gRPC frees that buffer, it has finished with all the other pieces.
func (a *answer) share(pieces [][]byte) mem.BufferSlice {
	last := pieces[len(pieces)-1]
	pieces[len(pieces)-1] = last[:len(last)-1]
	end := a.Get(1)
	*end = append(*end, last[len(last)-1])
	data := make(mem.BufferSlice, 0, len(pieces)+1)
	for _, p := range pieces {
		if len(p) > 0 {
			data = append(data, mem.SliceBuffer(p))
		}
	}
	return append(data, mem.NewBuffer(end, a))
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
	if !h.compressed {
		h.grant.Return(min(bytes, h.grant.Bytes()))
	}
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

// end gives back everything. It may be called again.
func (h *held) end() {
	h.mu.Lock()
	h.grant.Done()
	release := h.release
	h.release = nil
	h.borrowed = 0
	h.mu.Unlock()
	if release != nil {
		release()
		close(h.ended)
	}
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
	data, bytes, err := a.encode(e.message)
	if err != nil {
		a.held.end()
		return nil, err
	}
	buffers := 1 // those that gRPC returns to the answer
	if a.list != nil {
		data = append(data, a.list.buffers()...)
		bytes += a.list.bytes
		buffers += len(a.list.blocks)
	}
	if a.held.compressed {
		// Package grpcserver keeps the last buffer until the compressed copy is written. So that one is empty.
		data = append(data, mem.NewBuffer(a.Get(0), a))
		buffers++
	}
	a.held.sending(buffers, bytes)
	if conn := a.held.conn; conn != nil {
		conn.queued(a.held)
	}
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
			return u.Count(ctx, m), nil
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
func (p *Pending) Whole(ctx context.Context, g budget.Grant) {
	p.answer = p.u.newAnswer(ctx, &held{class: budget.Lists, grant: g}, nil)
}

// Count counts a unary response that is in memory already.
func (u *Tracker) Count(ctx context.Context, m proto.Message) *envelope {
	g := u.budget.Hold(budget.Responses, budget.Flow{}, int64(proto.Size(m)))
	return &envelope{m, u.newAnswer(ctx, &held{class: budget.Responses, grant: g}, nil)}
}
