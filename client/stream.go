package client

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/proto/callspb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/api/v3/version"
	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// silentAfter is how long a node may be silent while calls wait for it. After that it gets no calls for
	// leftOutFor, unless it is heard again.
	silentAfter = time.Second
	leftOutFor  = 10 * time.Second
	// batchMax is the size from which on requests are sent in another message.
	batchMax = 64 << 10
	// streamMax bounds the bytes that are sent on a stream. A proxy takes all of them for one request, and
	// nginx breaks those of more than 1 MiB off. After half of them, another stream takes over.
	streamMax = 1_000_000
	// besides is more than a request takes besides its message and its metadata.
	besides = 100
)

// errNotSent says that a call was not sent.
var errNotSent = errors.New("the call was not sent")

// errLost is the error of calls whose stream has ended before their answers came.
var errLost = status.Error(codes.Unavailable,
	"pontoon: connection lost before the response arrived: the request may have been executed")

// errGivenUp is the error of calls that a node has given up before their callers did.
var errGivenUp = status.Error(codes.Unavailable,
	"pontoon: the node canceled the request: it may have been executed")

// stream carries calls to a node.
type stream struct {
	nodes *nodes
	conn  *conn
	ss    grpc.BidiStreamingClient[callspb.Requests, callspb.Answers]
	node  uint64
	peer  *peer.Peer
	wake  chan struct{} // there is something to send
	full  atomic.Bool   // another stream should take over

	mu       sync.Mutex
	last     uint64           // guarded by mu: the greatest id
	queue    []*call          // guarded by mu: not sent yet
	sent     map[uint64]*call // guarded by mu: without an answer
	canceled []uint64         // guarded by mu: those of which the node does not know yet
	retired  bool             // guarded by mu: it takes no more calls
	bytes    int              // guarded by mu: of all calls so far
	since    time.Time        // guarded by mu: calls wait since then, and no answer came; zero: none waits
	leftOut  time.Time        // guarded by mu: it gets no calls until then
}

// call is a call on a stream.
type call struct {
	request *callspb.Request
	bytes   int           // for streamMax
	signed  bool          // it has a token of its own
	done    chan struct{} // closed when there is an answer, or an error
	answer  []byte
	err     error
}

func newStream(
	n *nodes, c *conn, ss grpc.BidiStreamingClient[callspb.Requests, callspb.Answers], node uint64,
) *stream {
	s := &stream{nodes: n, conn: c, ss: ss, node: node, wake: make(chan struct{}, 1)}
	s.sent = map[uint64]*call{}
	s.peer, _ = peer.FromContext(ss.Context())
	return s
}

// takes reports whether the stream takes another call.
func (s *stream) takes(now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.since.IsZero() && now.Sub(s.since) > silentAfter {
		s.since, s.leftOut = time.Time{}, now.Add(leftOutFor)
	}
	return !s.retired && !now.Before(s.leftOut)
}

// call makes a call. The error is errNotSent if a plain call has to do it.
func (s *stream) call(ctx context.Context, r *request, reply any) error {
	c := &call{done: make(chan struct{})}
	if err := c.encode(ctx, r); err != nil {
		return err
	}
	if !s.add(c) {
		return errNotSent
	}
	select {
	case <-c.done:
	case <-ctx.Done():
		if s.giveUp(c) {
			return status.FromContextError(ctx.Err()).Err()
		}
		<-c.done
	}
	if r.peer != nil && s.peer != nil {
		*r.peer = *s.peer
	}
	switch code := status.Code(c.err); {
	case (code == codes.DeadlineExceeded || code == codes.Canceled) && ctx.Err() == nil:
		return errGivenUp // with its code, clientv3 would repeat even a put
	case c.err != nil:
		return c.err
	}
	if r.most > 0 && len(c.answer) > r.most {
		return status.Errorf(codes.ResourceExhausted,
			"grpc: received message larger than max (%d vs. %d)", len(c.answer), r.most)
	}
	if err := proto.Unmarshal(c.answer, reply.(proto.Message)); err != nil {
		return status.Errorf(codes.Internal, "pontoon: failed to decode the response: %v", err)
	}
	return nil
}

// encode makes the message for a request.
func (c *call) encode(ctx context.Context, r *request) (err error) {
	out := &callspb.Request{Method: r.method, Leader: r.leader}
	c.request = out
	if end, ok := ctx.Deadline(); ok {
		left := time.Until(end)
		if left <= 0 {
			return status.FromContextError(context.DeadlineExceeded).Err()
		}
		out.TimeoutUs = uint64(max(left.Microseconds(), 1))
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	for key, values := range md {
		c.signed = c.signed || key == rpctypes.TokenFieldNameGRPC || key == rpctypes.TokenFieldNameSwagger
		for _, v := range values {
			if key == rpctypes.MetadataClientAPIVersionKey && v == version.APIVersion {
				continue // clientv3 has sent it with the stream
			}
			out.Metadata = append(out.Metadata, &callspb.Field{Key: key, Value: []byte(v)})
			c.bytes += len(key) + len(v) + besides
		}
	}
	out.Message, err = proto.MarshalOptions{UseCachedSize: true}.Marshal(r.message)
	if err != nil {
		return status.Errorf(codes.Internal, "pontoon: failed to encode the request: %v", err)
	}
	c.bytes += len(out.Message) + besides
	return nil
}

// add queues a call. It returns false if the stream takes no more.
func (s *stream) add(c *call) bool {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired || s.bytes+c.bytes > streamMax {
		return false
	}
	if s.bytes += c.bytes; s.bytes > streamMax/2 && s.full.CompareAndSwap(false, true) {
		s.nodes.explored.Store(0) // the next call sees to it
	}
	s.last++
	c.request.Id = s.last
	s.queue = append(s.queue, c)
	if s.since.IsZero() {
		s.since = now
	}
	s.signal()
	return true
}

// signal has the sender look for work.
func (s *stream) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// giveUp cancels a call whose caller does not wait any more. It returns false if the answer has come.
func (s *stream) giveUp(c *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := c.request.Id
	if s.sent[id] == c {
		delete(s.sent, id)
		s.canceled = append(s.canceled, id)
		s.signal()
		return true
	}
	if i := slices.Index(s.queue, c); i >= 0 {
		s.queue = slices.Delete(s.queue, i, i+1)
		return true
	}
	return false
}

// serve sends and receives until the stream has ended. cancel ends ctx, and with it the stream.
func (s *stream) serve(ctx context.Context, cancel context.CancelFunc) {
	var sender sync.WaitGroup
	sender.Go(func() { s.send(ctx) })
	s.receive()
	s.nodes.remove(s)
	s.end()
	cancel()
	sender.Wait()
}

// send sends what callers have queued, until ctx ends or there will be nothing more.
func (s *stream) send(ctx context.Context) {
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
		runtime.Gosched() // others may have a call, too
		for {
			m, last := s.take()
			if last {
				_ = s.ss.CloseSend() // it always returns nil
				return
			}
			if m == nil {
				break
			}
			if s.ss.Send(m) != nil {
				return // receive gets the reason
			}
		}
	}
}

// take returns the next message, or nil if there is none now. last is set if there will be none.
func (s *stream) take() (m *callspb.Requests, last bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 && len(s.canceled) == 0 {
		return nil, s.retired && len(s.sent) == 0
	}
	m = &callspb.Requests{Canceled: s.canceled}
	s.canceled = nil
	size, n := 0, 0
	for ; n < len(s.queue) && size < batchMax; n++ {
		c := s.queue[n]
		s.sent[c.request.Id] = c // from here on, its outcome is unknown until there is an answer
		m.Requests = append(m.Requests, c.request)
		size += len(c.request.Message)
	}
	s.queue = slices.Delete(s.queue, 0, n)
	return m, false
}

// receive hands the answers to their callers, until the stream ends.
func (s *stream) receive() {
	for {
		m, err := s.ss.Recv()
		if err != nil {
			return
		}
		for _, r := range m.Ranges {
			s.nodes.ranges.learn(r)
		}
		refused := false
		s.mu.Lock()
		for _, a := range m.Answers {
			c := s.sent[a.Id]
			if c == nil {
				continue // its caller has given up
			}
			if c.answer == nil {
				c.answer = a.Message
			} else {
				c.answer = append(c.answer, a.Message...)
			}
			if a.More {
				continue
			}
			if len(a.Status) > 0 {
				c.err = errorOf(a.Status)
				refused = refused || !c.signed && refusesToken(c.err)
			}
			delete(s.sent, a.Id)
			close(c.done)
		}
		s.leftOut, s.since = time.Time{}, time.Time{}
		if len(s.sent) > 0 || len(s.queue) > 0 {
			s.since = time.Now()
		} else if s.retired {
			s.signal() // it can end now
		}
		s.mu.Unlock()
		if refused || m.Closing {
			s.retire()
		}
	}
}

// retire lets the stream end after the calls that it has. The next call that needs a stream opens another.
func (s *stream) retire() {
	s.mu.Lock()
	s.retired = true
	if len(s.sent) == 0 {
		s.signal() // it can end now
	}
	s.mu.Unlock()
	s.nodes.remove(s)
}

// end fails the calls that have no answer.
func (s *stream) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = true
	for _, c := range s.sent {
		c.err = errLost
		close(c.done)
	}
	for _, c := range s.queue {
		c.err = errNotSent
		close(c.done)
	}
	s.sent, s.queue = map[uint64]*call{}, nil
}

func errorOf(encoded []byte) error {
	s := &statuspb.Status{}
	if err := proto.Unmarshal(encoded, s); err != nil {
		return status.Errorf(codes.Internal, "pontoon: failed to decode the error response: %v", err)
	}
	return status.ErrorProto(s)
}

// refusesToken reports whether a node has refused the token of the stream, or has missed one.
func refusesToken(err error) bool {
	switch rpctypes.ErrorDesc(err) {
	case invalidToken, oldRevision, userEmpty:
		return true
	}
	return false
}

var (
	invalidToken = rpctypes.ErrorDesc(rpctypes.ErrGRPCInvalidAuthToken)
	oldRevision  = rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthOldRevision)
	userEmpty    = rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty)
)
