package grpcserver

import (
	"bytes"
	"encoding/binary"
	"io"
	"sync"

	"github.com/pontoon-kv/pontoon/api/intake"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// prefixLen is the size of gRPC's message prefix: the compressed flag and the length.
const prefixLen = 5

// message is a request message that is being received.
type message struct {
	prefix   [prefixLen]byte
	got      int     // bytes of the prefix received so far
	data     *[]byte // nil: the prefix is not complete
	pooled   bool
	body     *intake.Body // its memory reservation; nil if it needs none
	admitted bool         // whether the memory was reserved, as of the last frame
}

func (m *message) length() int { return int(binary.BigEndian.Uint32(m.prefix[1:])) }

// whole reports whether all of the message has arrived.
func (m *message) whole() bool { return m.data != nil && len(*m.data) == m.length() }

// free releases the buffer.
func (m *message) free() {
	if m.data != nil && m.pooled {
		mem.DefaultBufferPool().Put(m.data)
	}
	m.data = nil
}

// add appends data to a message of at most total bytes. The full buffer is allocated only once its memory is
// reserved, so that merely announcing a length costs nothing.
func (m *message) add(p []byte, total int) {
	if need := len(*m.data) + len(p); need > cap(*m.data) {
		size := min(max(need, 2*cap(*m.data)), total)
		if m.body != nil && m.admitted {
			size = total
		}
		*m.data = append(make([]byte, 0, max(size, need)), *m.data...)
	}
	*m.data = append(*m.data, p...)
}

// take consumes the payload of a DATA frame. An error ends the call.
func (s *call) take(p []byte) error {
	if s.head.web != nil {
		return s.takeBody(p)
	}
	for len(p) > 0 {
		m := &s.message
		if m.whole() { // only a unary call keeps a complete message here
			return status.Error(codes.Internal,
				"cardinality violation: received multiple request messages for non-client-streaming RPC")
		}
		if m.data == nil {
			n := copy(m.prefix[m.got:], p)
			m.got, p = m.got+n, p[n:]
			if m.got < prefixLen {
				return nil
			}
			if limit := s.conn.srv.cfg.MaxRequestBytes; m.length() > limit {
				return s.refused(status.Errorf(codes.ResourceExhausted,
					"grpc: received message larger than max (%d vs. %d)", m.length(), limit))
			}
			// A pooled buffer may be many times larger than its message, which wastes too much memory in a backlog.
			if m.pooled = m.length() <= len(p) && (s.inbox == nil || s.inbox.size() == 0); m.pooled {
				m.data = mem.DefaultBufferPool().Get(m.length())
				*m.data = (*m.data)[:0]
			} else if m.data = new([]byte); s.inbox == nil || m.length() > intake.Free {
				s.announce(int64(m.length()))
			}
		}
		n := min(len(p), m.length()-len(*m.data))
		if !m.body.Receive(int64(n)) {
			return errNoMemory
		}
		m.add(p[:n], m.length())
		p = p[n:]
		if s.inbox != nil && m.whole() {
			if !m.body.Complete() {
				return errNoMemory
			}
			whole := *m
			if *m = (message{}); !s.inbox.put(whole) {
				return errBacklog
			}
		}
	}
	return nil
}

// refused rejects a message. A stream's handler gets err after the messages that are already queued. For a unary
// call, refused returns err, which ends the call.
func (s *call) refused(err error) error {
	if s.inbox == nil {
		return err
	}
	s.inbox.end(err)
	return nil
}

// decode decompresses and unmarshals a request message.
func (s *call) decode(m message, into any) error {
	data := *m.data
	if m.prefix[0]&1 != 0 {
		if s.head.compressor == nil {
			return status.Error(codes.Internal, "grpc: compressed flag set with identity or empty encoding")
		}
		var err error
		if data, err = inflate(s.head.compressor, data, s.conn.srv.cfg.MaxRequestBytes); err != nil {
			return err
		}
	}
	s.conn.srv.cfg.Received.Add(float64(len(data)))
	if err := s.decoded.Reserve(s.conn.srv.cfg.Intake, data, into.(proto.Message)); err != nil {
		return err
	}
	if err := proto.Unmarshal(data, into.(proto.Message)); err != nil {
		return status.Errorf(codes.Internal, "grpc: error unmarshalling request: %v", err)
	}
	return nil
}

// inflate uncompresses a message of at most limit bytes.
func inflate(c encoding.Compressor, data []byte, limit int) ([]byte, error) {
	r, err := c.Decompress(bytes.NewReader(data))
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, int64(limit)+1))
	}
	switch {
	case err != nil:
		return nil, status.Errorf(codes.Internal, "grpc: failed to decompress the received message: %v", err)
	case len(data) > limit:
		return nil, status.Errorf(codes.ResourceExhausted,
			"grpc: received message after decompression larger than max %d", limit)
	}
	return data, nil
}

// inbox queues the messages of a stream until its handler receives them.
type inbox struct {
	wake     chan struct{} // signaled when a message or an error arrives
	mu       sync.Mutex
	messages []message    // guarded by mu
	bytes    int          // guarded by mu
	err      error        // guarded by mu: returned after the last message
	closed   bool         // guarded by mu: the handler has returned
	backlog  int64        // guarded by mu: the total cost of the messages
	memory   budget.Grant // guarded by mu: covers the backlog above intake.Free
}

// messageOverhead is the memory that a queued message uses in addition to its data.
const messageOverhead = 128

// errBacklog ends a stream whose client sends far ahead while memory is short.
var errBacklog = status.Error(codes.ResourceExhausted, "pontoon: this node has no memory for the backlog of this stream: "+
	"read its responses before sending more requests, or raise --memory-limit")

func newInbox(memory *budget.Broker) *inbox {
	return &inbox{wake: make(chan struct{}, 1), memory: memory.Hold(budget.StreamBacklog, budget.Flow{}, 0)}
}

// cost returns the memory to charge for a queued message. The data of a large message is already charged to m.body.
func (m *message) cost() int64 {
	if m.body != nil {
		return messageOverhead
	}
	return messageOverhead + int64(m.length())
}

// put adds a message. It returns false if there is no memory for it.
func (in *inbox) put(m message) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.closed {
		m.body.Done()
		return true
	}
	in.messages = append(in.messages, m)
	in.bytes += prefixLen + m.length()
	in.backlog += m.cost()
	in.signal()
	return in.backlog <= intake.Free+in.memory.Bytes() || in.memory.More(m.cost()+intake.Free)
}

// close drops the messages that the handler did not receive.
func (in *inbox) close() {
	in.mu.Lock()
	defer in.mu.Unlock()
	for _, m := range in.messages {
		m.body.Done()
	}
	in.messages, in.closed = nil, true
	in.memory.Done()
}

func (in *inbox) end(err error) {
	in.mu.Lock()
	if in.err == nil {
		in.err = err
	}
	in.mu.Unlock()
	in.signal()
}

func (in *inbox) signal() {
	select {
	case in.wake <- struct{}{}:
	default:
	}
}

func (in *inbox) size() int64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return int64(in.bytes)
}

// next returns the next message, or the stream's error once the queue is empty. ok is false if there is neither yet.
func (in *inbox) next() (m message, err error, ok bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.messages) == 0 {
		return message{}, in.err, in.err != nil
	}
	m = in.messages[0]
	in.messages[0] = message{}
	if in.messages = in.messages[1:]; len(in.messages) == 0 {
		in.messages = nil
	}
	in.bytes -= prefixLen + m.length()
	if in.backlog -= m.cost(); in.backlog < in.memory.Bytes()/2 {
		in.memory.Return(in.memory.Bytes() - in.backlog)
	}
	return m, nil, true
}
