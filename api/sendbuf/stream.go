package sendbuf

import (
	"context"
	"sync"

	"github.com/pontoon-kv/pontoon/api/grpcserver/grpcabort"
	"github.com/pontoon-kv/pontoon/api/grpcserver/grpccompress"
	"github.com/pontoon-kv/pontoon/api/grpcserver/grpccork"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// messageOverhead is what gRPC needs to queue a message, besides its bytes.
const messageOverhead = 256

// Stream keeps count of the messages of streams.
func (u *Tracker) Stream(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(
		srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler,
	) error {
		s := u.newStream(ss, info.FullMethod)
		if s.class == budget.Watches && s.conn != nil {
			s.conn.addWatch(&s.handoff)
			defer s.conn.removeWatch(&s.handoff)
		}
		return next(srv, s, info, handler)
	}
}

// countedStream charges the messages of a stream until the client has them. Each is paid for in one way: by the memory
// that a watch has taken for it, from the stream's reservation, or by a grant of its own.
type countedStream struct {
	grpc.ServerStream
	u      *Tracker
	ctx    context.Context
	class  budget.Class
	relay  *relay          // nil unless the client is the JSON gateway
	conn   *clientConn     // the client's own, also through the gateway; nil if it is unknown
	corker grpccork.Stream // nil with grpc-go

	handoff     budget.Handoff
	reservation *reservation // nil unless the handler has called Reserve

	// Small messages are not worth counting one by one. If batches is set, they are added up, and the one that takes
	// the sum to CountedBytes is charged for all of them.
	batches    bool
	batchBytes int
	lastBatch  *held // nil before the first
}

type streamKey struct{}

func (u *Tracker) newStream(ss grpc.ServerStream, method string) *countedStream {
	ctx := ss.Context()
	s := &countedStream{ServerStream: ss, u: u, class: budget.System, relay: u.relayOf(ctx), conn: connOf(ctx)}
	s.corker, _ = grpc.ServerTransportStreamFromContext(ctx).(grpccork.Stream)
	switch method {
	case pb.Watch_Watch_FullMethodName:
		s.class = budget.Watches
		s.batches = s.conn != nil && s.conn.queuesMessages
	case pb.KV_RangeStream_FullMethodName:
		s.class = budget.Lists
	case pb.Maintenance_Snapshot_FullMethodName, pontoonpb.Admin_SnapshotSave_FullMethodName:
		s.class = budget.Backups
	}
	if s.relay != nil {
		s.conn = s.relay.conn
		s.batches = true
		s.handoff.Copies = jsonCopies
	} else if grpccompress.Enabled(ctx) {
		s.handoff.Copies = 1
	}
	s.handoff.Conn = s.conn
	if stream, ok := grpc.ServerTransportStreamFromContext(ctx).(grpcabort.Stream); ok {
		s.handoff.Ping = stream.Ping
	}
	s.ctx = context.WithValue(budget.WithHandoff(ctx, &s.handoff), streamKey{}, s)
	return s
}

// Context implements grpc.ServerStream.
func (s *countedStream) Context() context.Context { return s.ctx }

// SendMsg implements grpc.ServerStream. It may wait for the client, but never for memory.
func (s *countedStream) SendMsg(m any) error {
	message, ok := m.(proto.Message)
	if !ok {
		return s.ServerStream.SendMsg(m)
	}
	h := s.charge(message)
	if s.corker != nil {
		s.corker.Cork(s.handoff.More && h == nil) // a counted message may be waited for
	}
	if s.relay != nil {
		return s.sendRelayed(message, h)
	}
	if h == nil {
		return s.ServerStream.SendMsg(m)
	}
	previous := s.lastBatch
	if s.batches {
		s.lastBatch = h
	}
	if err := s.ServerStream.SendMsg(&envelope{message, s.u.newAnswer(s.ctx, h, nil)}); err != nil {
		return err
	}
	if h.response != nil {
		return s.await(h)
	}
	// While memory is short, a stream may not fill all of the queue that grpc-go allows it.
	if previous != nil && !s.u.budget.Has(s.class, CountedBytes) {
		return s.await(previous)
	}
	return nil
}

// charge returns the memory of a message, or nil if it is too small to count.
func (s *countedStream) charge(m proto.Message) *held {
	if s.handoff.Memory != nil {
		return s.newHeld(int64(proto.Size(m)), func() {}) // the handler releases it once SendMsg has returned
	}
	size := SizeOf(m)
	if size >= CountedBytes {
		size = proto.Size(m)
	} else {
		if !s.batches {
			return nil
		}
		s.batchBytes += size + messageOverhead
		if s.batchBytes < CountedBytes {
			return nil
		}
		size = s.batchBytes
		s.batchBytes = 0
	}
	bytes := int64(size)
	if s.relay != nil && SizeOf(m) >= CountedBytes {
		bytes *= jsonCopies
	}
	if r := s.reservation; r != nil {
		r.add(bytes)
		return s.newHeld(bytes, func() { r.add(-bytes) })
	}
	s.u.budget.Count(s.class, bytes)
	return s.newHeld(bytes, func() { s.u.budget.Count(s.class, -bytes) })
}

func (s *countedStream) newHeld(bytes int64, release func()) *held {
	h := &held{class: s.class, borrowed: bytes, release: release, ended: make(chan struct{})}
	if s.class == budget.Watches {
		h.watch = &s.handoff
		h.response = s.handoff.Memory
	}
	return h
}

// await waits until a message is sent.
func (s *countedStream) await(h *held) error {
	select {
	case <-h.ended:
		return nil
	case <-s.ctx.Done():
		return status.FromContextError(s.ctx.Err()).Err()
	}
}

// reservation is the memory of a stream's handler, which also pays for its unsent messages. It grows if they need more.
type reservation struct {
	mu     sync.Mutex
	grant  budget.Grant
	floor  int64 // what the handler has reserved; 0 once it is done
	unsent int64
}

// Reserve makes a grant pay for the messages that a stream's handler sends, so that they are not counted twice. The
// handler must call it before it sends, and done instead of releasing the grant.
func Reserve(ctx context.Context, g budget.Grant) (done func()) {
	r := &reservation{grant: g, floor: g.Bytes()}
	if s, ok := ctx.Value(streamKey{}).(*countedStream); ok {
		s.reservation = r
	}
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.floor = 0
		r.resizeLocked()
	}
}

// add changes the bytes of unsent messages.
func (r *reservation) add(bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unsent += bytes
	r.resizeLocked()
}

func (r *reservation) resizeLocked() {
	missing := max(r.floor, r.unsent) - r.grant.Bytes()
	if missing > 0 {
		r.grant.Hold(missing)
	} else {
		r.grant.Return(-missing)
	}
}
