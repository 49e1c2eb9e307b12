package sendbuf

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/grpcserver/grpcabort"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/tenancy/namespace"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// List has the keys of a list's answer, encoded in blocks.
//
// Keys at a revision do not change. So the blocks of a client that takes nothing need not stay in memory: if
// others wait for memory they are dropped, and read again when the client goes on.
type List struct {
	out      *Pending
	answer   *answer
	blocks   []*block
	bytes    int64 // that the blocks took at first
	read     func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error)
	ctx      context.Context // of the request, without its end
	keysOnly bool
	failure  error // why a block could not be read again; it belongs to the goroutine that reads the blocks
	// revision is that of the keys. It is set before gRPC gets the blocks, which are complete then.
	revision atomic.Int64
}

// block is a buffer for gRPC. While gRPC sends a message, it uses only the methods below.
type block struct {
	mem.Buffer // nil: for the methods that gRPC only calls for messages that it receives
	list       *List
	refs       atomic.Int32
	data       atomic.Pointer[[]byte] // nil: dropped
	size       int
	first, end []byte // its keys
}

const (
	// droppedAfter is how long a client may take nothing of a list before its blocks are dropped.
	droppedAfter = time.Second
	// againTimeout is how long a dropped block may take to be read again. Meanwhile the connection stands
	// still.
	againTimeout = 5 * time.Second
)

// NewList begins a response that is encoded piece by piece. read reads dropped blocks again. The caller must
// call Finish or Abort.
func (p *Pending) NewList(
	ctx context.Context, keysOnly bool, read func(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error),
) *List {
	l := &List{out: p, read: read, ctx: context.WithoutCancel(ctx), keysOnly: keysOnly}
	p.u.newAnswer(ctx, &held{class: budget.Lists}, l)
	return l
}

// Bytes returns the memory that the blocks have taken.
func (l *List) Bytes() int64 { return l.bytes }

// Abort gives up the list.
func (l *List) Abort() { l.answer.held.end() }

// Finish makes the list the keys of the call's response. It keeps their memory until they are sent.
func (l *List) Finish(revision int64, g budget.Grant) {
	l.revision.Store(revision)
	l.answer.held.give(g)
	l.out.answer = l.answer
}

// Add encodes keys into blocks.
func (l *List) Add(kvs []*mvccpb.KeyValue) error {
	for len(kvs) > 0 {
		n, size := 0, 0
		for n < len(kvs) && (n == 0 || size+eval.KVSize(kvs[n]) <= blockBytes) {
			size += eval.KVSize(kvs[n])
			n++
		}
		data, err := l.encode(kvs[:n])
		if err != nil {
			return err
		}
		b := &block{list: l, size: len(*data), first: bytes.Clone(kvs[0].Key), end: ids.Next(kvs[n-1].Key)}
		b.data.Store(data)
		b.refs.Store(1)
		l.blocks, l.bytes = append(l.blocks, b), l.bytes+int64(cap(*data))
		kvs = kvs[n:]
	}
	return nil
}

// encode translates the keys itself, because blocks bypass the interceptor.
func (l *List) encode(kvs []*mvccpb.KeyValue) (*[]byte, error) {
	return l.answer.marshal(&pb.RangeResponse{Kvs: namespace.Of(l.ctx).KeyValues(kvs)})
}

func (l *List) buffers() mem.BufferSlice {
	out := make(mem.BufferSlice, len(l.blocks))
	for i, b := range l.blocks {
		out[i] = b
	}
	return out
}

// drop drops the blocks that the client has not begun to take. The last ones stay, so that the call can still fail if a
// block cannot be read again.
func (l *List) drop() {
	if l.revision.Load() == 0 || !l.answer.held.conn.breaks() {
		return // the list is still being read, or a failure could not be told
	}
	last := len(l.blocks)
	for kept := 0; last > 0 && kept < grpcabort.Margin; kept += l.blocks[last].size {
		last--
	}
	next := true
	for _, b := range l.blocks[:last] {
		if b.refs.Load() == 0 {
			continue
		}
		if next { // gRPC may be in the middle of it
			next = false
			continue
		}
		if data := b.data.Swap(nil); data != nil {
			l.answer.held.dropped(int64(cap(*data)))
		}
	}
}

// invalidTag is a byte with which no protobuf field can begin, because it has wire type 7.
const invalidTag = 0xff

// again returns the data of a dropped block. If that cannot be read, the call fails.
//
// The client was told the length of the message. Valid padding would turn it into a short list for clients that use a
// message before its status. So the call is aborted within the message. A grpc-go server cannot do that, and its client
// gets a message that it fails to decode.
func (b *block) again() *[]byte {
	data, err := b.read()
	if err != nil {
		b.list.fail(err)
		filler := bytes.Repeat([]byte{invalidTag}, b.size)
		data = &filler
	}
	b.list.answer.held.dropped(-int64(cap(*data)))
	return data
}

// fail ends the list's call, if the server can do that.
func (l *List) fail(err error) {
	if l.failure != nil {
		return
	}
	l.failure = err
	h := l.answer.held
	l.answer.u.log.Warn("failed to finish a list whose client had paused, so the client has to list again",
		zap.Stringer("remote-addr", h.conn.RemoteAddr()), zap.Error(err))
	if stream := h.call.abortable; stream != nil {
		stream.AbortRead(statusOfReread(err))
	}
}

// read reads and encodes the keys of a block once more.
func (b *block) read() (*[]byte, error) {
	l := b.list
	if l.failure != nil {
		return nil, l.failure
	}
	ctx, cancel := context.WithTimeout(l.ctx, againTimeout)
	defer cancel()
	resp, err := l.read(ctx, &pb.RangeRequest{
		Key: b.first, RangeEnd: b.end, Revision: l.revision.Load(), KeysOnly: l.keysOnly,
	})
	if err != nil {
		return nil, err
	}
	data, err := l.encode(resp.Kvs)
	if err == nil && len(*data) != b.size {
		return nil, errors.New("its keys have changed")
	}
	return data, err
}

// statusOfReread returns the status of a list whose block could not be read again.
func statusOfReread(err error) *status.Status {
	if errors.Is(err, rpctypes.ErrGRPCCompacted) {
		return status.Convert(rpctypes.ErrGRPCCompacted)
	}
	return status.Newf(codes.Unavailable, "pontoon: failed to read the rest of a list: %v: list the keys again", err)
}

// ReadOnlyData implements mem.Buffer. It is called by the one goroutine that writes to the connection.
func (b *block) ReadOnlyData() []byte {
	data := b.data.Load()
	if data == nil {
		data = b.again()
		b.data.Store(data)
	}
	return *data
}

// Len implements mem.Buffer.
func (b *block) Len() int { return b.size }

// Ref implements mem.Buffer.
func (b *block) Ref() { b.refs.Add(1) }

// Free implements mem.Buffer.
func (b *block) Free() {
	if b.refs.Add(-1) > 0 {
		return
	}
	if data := b.data.Swap(nil); data != nil {
		b.list.answer.Put(data)
		return
	}
	b.list.answer.held.returned(0)
}

// Slice implements mem.Buffer.
func (b *block) Slice(from, to int) mem.Buffer { return mem.SliceBuffer(b.ReadOnlyData()[from:to]) }
