package grpcserver

import (
	"bytes"
	"context"
	"encoding/binary"
	"math"
	"net/http"
	"slices"

	"github.com/pontoon-kv/pontoon/api/grpcserver/grpcabort"
	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// writeMax is roughly how many bytes of messages go into one write.
	writeMax = 64 << 10
	// unsentMax is how many bytes of messages a stream may have queued before SendMsg blocks.
	unsentMax = 64 << 10
	// outMax limits the messages in out, whatever the client's windows allow. Others wait in their outboxes.
	outMax = 64 << 10
	// outStop limits the other frames in out: at this size the reader stops.
	outStop = 1 << 20
	// responseMax is gRPC's limit for a message.
	responseMax = math.MaxInt32
)

// This fails to compile if a write can exceed the margin.
const _ = uint(grpcabort.Margin - writeMax - frameMax)

// output is what a connection has to write.
//
//	small answers, headers, replies ─► out ────────────────┐
//	large messages, or no room for them ─► outbox ─► take ┴─► one write
type output struct {
	out, spare []byte // what is written next, and the buffer of the last write
	writing    bool   // a goroutine is writing to the connection; only one may at a time
	due        bool   // a goroutine was asked to write, and has not begun
	failed     error  // nothing can be written any more
	replies    int    // number of replies to control frames in out
	spoke      bool   // a response frame was queued since the client's last ping
	encoder    headerEncoder
	window     int64   // the connection's send window, shared by all streams
	initial    int64   // the window of new streams
	ready      []*call // calls that have data in their outbox and an open send window
	bandwidth  ping    // a ping of the client that measures its bandwidth
	pieces     []piece // belongs to the goroutine that writes
}

// outbox is what a call has to send when the client's windows allow it.
type outbox struct {
	window int64
	queue  mem.BufferSlice
	offset int // bytes already sent of the first buffer in the queue
	queued int // bytes
	ahead  int // bytes of the last message, if SendMsg does not wait for them
	queues bool
	status *status.Status // the final status, sent after the queue; nil while the call runs
	room   chan struct{}  // SendMsg waits here
}

// piece is a part of a buffer.
type piece struct {
	buf      mem.Buffer
	from, to int
	frame    int    // if positive, a DATA frame of this length begins here
	stream   uint32 // the stream ID of that frame
	tail     []byte // encoded frames to write after this piece
}

func (o *output) init() {
	o.window, o.initial = windowStart, windowStart
	o.encoder.limit = tableDefault
}

// fits reports whether n bytes of a call's data can be appended to out. conn.mu must be held.
func (o *output) fits(s *call, n int) bool {
	return len(o.out) < outMax && int64(n) <= min(o.window, s.window)
}

// remove forgets a call whose last frame is on its way. conn.mu must be held.
func (c *conn) remove(s *call) {
	delete(c.calls, s.id)
	c.leaveLane(s)
}

// enqueued counts a change of a call's outbox. conn.mu must be held.
func (c *conn) enqueued(s *call, bytes int) {
	s.queued += bytes
	if s.head.method.unary == nil {
		c.srv.streamed.Add(int64(bytes))
	}
}

// answer appends the answer of a unary call to the output.
func (c *conn) answer(s *call, resp any, err error) {
	if err != nil {
		if !c.pushBack(s, err) {
			c.finish(s, nil, statusOf(err))
		}
		return
	}
	if m, ok := resp.(proto.Message); ok && s.head.compressor == nil {
		if n := prefixLen + proto.Size(m); n <= frameMax {
			if sent, err := c.answerNow(s, m, n); err != nil {
				c.finish(s, nil, statusOf(err))
				return
			} else if sent {
				s.Answered()
				return
			}
		}
	}
	data, err := c.srv.encode(resp, s.head.compressor)
	if err != nil {
		c.finish(s, nil, statusOf(err))
		return
	}
	c.finish(s, &data, status.New(codes.OK, ""))
}

// answerNow appends a whole answer of n bytes to the output. It returns false if there is no room for it, or if it
// cannot use the precomputed headers.
func (c *conn) answerNow(s *call, m proto.Message, n int) (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[s.id] != s {
		return true, nil // the client does not wait any more
	}
	if s.headersSent || s.header != nil || s.trailer != nil || !c.fits(s, n) {
		return false, nil
	}
	was, at := c.encoder, len(c.out)
	b := appendFrame(c.out, 0, http2.FrameHeaders, 0, s.id)
	b = endBlock(c.encoder.headers(b), at)
	b = appendPrefix(appendFrame(b, n, http2.FrameData, 0, s.id), 0, n-prefixLen)
	b, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(b, m)
	if err != nil {
		c.out, c.encoder = c.out[:at], was
		return false, marshalError(err)
	}
	at = len(b)
	b = appendFrame(b, 0, http2.FrameHeaders, http2.FlagHeadersEndStream, s.id)
	c.out = endBlock(c.encoder.good(b), at)
	c.window, c.spoke = c.window-int64(n), true
	c.remove(s)
	c.srv.cfg.Sent.Add(float64(n - prefixLen))
	return true, nil
}

func marshalError(err error) error {
	return status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
}

func tooLarge(n int) error {
	return status.Errorf(codes.ResourceExhausted,
		"grpc: trying to send message larger than max (%d vs. %d)", n, responseMax)
}

func appendPrefix(b []byte, flag byte, n int) []byte {
	return binary.BigEndian.AppendUint32(append(b, flag), uint32(n))
}

// encode encodes a message of a handler.
func (srv *Server) encode(m any, comp encoding.Compressor) (e encoded, err error) {
	if msg, ok := m.(proto.Message); ok && comp == nil {
		n := proto.Size(msg)
		if n > responseMax {
			return e, tooLarge(n)
		}
		pool := mem.DefaultBufferPool()
		if mem.IsBelowBufferPoolingThreshold(prefixLen + n) {
			pool = mem.NopBufferPool{} // a pooled buffer could be far larger than the memory charged for it
		}
		buf := pool.Get(prefixLen + n)
		*buf, err = proto.MarshalOptions{
			UseCachedSize: true,
		}.MarshalAppend(appendPrefix((*buf)[:0], 0, n), msg)
		if err != nil {
			pool.Put(buf)
			return e, marshalError(err)
		}
		srv.cfg.Sent.Add(float64(n))
		return encoded{mem.BufferSlice{mem.NewBuffer(buf, pool)}, prefixLen + n, true}, nil
	}
	data, err := srv.cfg.Codec.Marshal(m)
	if err != nil {
		return e, marshalError(err)
	}
	srv.cfg.Sent.Add(float64(data.Len()))
	flag := byte(0)
	if comp != nil {
		flag = 1
		var packed bytes.Buffer
		w, err := comp.Compress(&packed)
		if err == nil {
			for _, b := range data {
				if _, err = w.Write(b.ReadOnlyData()); err != nil {
					break
				}
			}
		}
		if err == nil {
			err = w.Close()
		}
		if err != nil {
			data.Free()
			return e, status.Errorf(codes.Internal, "grpc: error while compressing: %v", err)
		}
		data = replace(data, packed.Bytes())
	}
	n := data.Len()
	if n > responseMax {
		data.Free()
		return e, tooLarge(n)
	}
	prefix := mem.SliceBuffer(appendPrefix(make([]byte, 0, prefixLen), flag, n))
	return encoded{data: append(mem.BufferSlice{prefix}, data...), bytes: prefixLen + n}, nil
}

// replace returns a message's compressed form, and frees the original. Its last buffer is kept until the compressed
// form is written, because that tells the codec when the message's memory is free.
func replace(original mem.BufferSlice, compressed []byte) mem.BufferSlice {
	if len(original) == 0 || mem.IsBelowBufferPoolingThreshold(cap(compressed)) {
		original.Free()
		return mem.BufferSlice{mem.SliceBuffer(compressed)}
	}
	last := len(original) - 1
	original[:last].Free()
	return mem.BufferSlice{mem.NewBuffer(&compressed, freeingPool{last: original[last]})}
}

// freeingPool frees another buffer when it gets its own back.
type freeingPool struct {
	mem.NopBufferPool
	last mem.Buffer
}

// Put implements mem.BufferPool.
func (p freeingPool) Put(*[]byte) { p.last.Free() }

// sendHeaders appends the headers of an answer. conn.mu must be held.
func (c *conn) sendHeaders(s *call) {
	s.headersSent = true
	at := len(c.out)
	b := c.encoder.headers(appendFrame(c.out, 0, http2.FrameHeaders, 0, s.id))
	if s.head.compressor != nil {
		b = appendField(b, "grpc-encoding", s.head.compressor.Name())
	}
	c.out = endBlock(appendMetadata(b, s.header), at)
}

// trailersOf appends the end of a call. conn.mu must be held.
func (c *conn) trailersOf(b []byte, s *call) []byte {
	c.spoke = true
	at := len(b)
	if s.head.web != nil && s.headersSent {
		b = appendFrame(b, 0, http2.FrameData, http2.FlagDataEndStream, s.id)
		return c.endRequest(b, s)
	}
	b = appendFrame(b, 0, http2.FrameHeaders, http2.FlagHeadersEndStream, s.id)
	switch {
	case s.head.web != nil && s.status.Message() != "": // the status is errNoMemory
		b = c.encoder.status(b, http.StatusTooManyRequests)
	case s.head.web != nil: // its body is too large
		b = c.encoder.status(b, http.StatusRequestEntityTooLarge)
	case !s.headersSent && s.head.refusal != nil:
		b = c.encoder.status(b, s.head.refusal.http)
		b = appendStatus(appendText(appendInt(b, 0, 4, staticContentType), contentType), s.status, nil)
	case !s.headersSent:
		b = appendStatus(c.encoder.headers(b), s.status, s.trailer)
	case s.status.Code() == codes.OK && s.trailer == nil && s.status.Message() == "":
		b = c.encoder.good(b)
	default:
		b = appendStatus(c.encoder.begin(b), s.status, s.trailer)
	}
	return c.endRequest(endBlock(b, at), s)
}

// endRequest tells the client of a call that has ended that it need not send the rest of its request.
// conn.mu must be held.
func (c *conn) endRequest(b []byte, s *call) []byte {
	if !s.requestEnded {
		c.interrupted.add(s.id)
		b = appendReset(b, s.id, http2.ErrCodeNo)
	}
	return b
}

// finish appends the end of a call, after a last message if there is one.
func (c *conn) finish(s *call, last *encoded, st *status.Status) {
	s.Answered()
	c.mu.Lock()
	if c.calls[s.id] != s || s.status != nil {
		c.mu.Unlock()
		if last != nil {
			last.data.Free()
		}
		return
	}
	if last != nil || s.header != nil && !s.headersSent {
		if !s.headersSent {
			c.sendHeaders(s)
		}
	}
	s.status = st
	s.dropBody()
	if last != nil {
		c.push(s, *last)
	}
	if s.queued == 0 {
		c.out = c.trailersOf(c.out, s)
		c.remove(s)
	} else if s.inbox == nil {
		c.charge(s)
	}
	c.mu.Unlock()
}

// refuse answers a request for which there is no handler. It is called by the reader, which does not write.
func (c *conn) refuse(s *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s.status = s.head.refusal.status
	c.out = c.trailersOf(c.out, s)
	delete(c.calls, s.id)
	c.wakes = true
}

// send sends a message of a stream. It blocks while the client reads too slowly. If the outboxes of all streams are
// full, each may have only one message. Otherwise a stream that answers one request waits only for its earlier messages,
// so that its handler reads the next part while this one is written.
func (c *conn) send(s *call, m encoded) error {
	c.mu.Lock()
	if c.calls[s.id] != s || s.status != nil {
		c.mu.Unlock()
		m.data.Free()
		return s.gone()
	}
	if !s.headersSent {
		c.sendHeaders(s)
	}
	c.push(s, m)
	if !s.head.method.info.IsClientStream {
		s.ahead = m.bytes
	}
	leftToNext := s.corked && s.queued == 0
	c.mu.Unlock()
	if leftToNext {
		return nil
	}
	c.flushOnce()
	for {
		c.mu.Lock()
		if s.queued == 0 || s.queued-s.ahead <= unsentMax && c.srv.streamed.Load() <= int64(c.srv.cfg.UnsentBytes/4) {
			c.mu.Unlock()
			return nil
		}
		if s.room == nil {
			s.room = make(chan struct{}, 1)
		}
		room := s.room
		c.mu.Unlock()
		select {
		case <-room:
		case <-s.Done():
			return s.gone()
		}
	}
}

// push appends a message to the output, or to the outbox of its call. conn.mu must be held.
func (c *conn) push(s *call, m encoded) {
	c.spoke = true
	small := m.plain && m.bytes <= frameMax
	if small && s.queued == 0 && len(c.ready) == 0 && c.fits(s, m.bytes) { // otherwise it queues behind other calls
		c.out = appendFrame(c.out, m.bytes, http2.FrameData, 0, s.id)
		for _, b := range m.data {
			c.out = append(c.out, b.ReadOnlyData()...)
		}
		m.data.Free()
		c.window, s.window = c.window-int64(m.bytes), s.window-int64(m.bytes)
		return
	}
	if small { // a pooled buffer may be many times as large as its message
		s.queue = append(s.queue, mem.SliceBuffer(m.data.Materialize()))
		m.data.Free()
	} else {
		s.queue = append(s.queue, m.data...)
	}
	c.enqueued(s, m.bytes)
	c.makeReady(s)
}

// makeReady queues a call for the next write, if its flow-control window is open. conn.mu must be held.
func (c *conn) makeReady(s *call) {
	if !s.queues && s.queued > 0 && s.window > 0 {
		s.queues = true
		c.ready = append(c.ready, s)
	}
}

// dropQueue frees all that a cancelled call holds.
func (c *conn) dropQueue(s *call) {
	c.mu.Lock()
	queue := c.detachQueue(s)
	c.mu.Unlock()
	queue.Free()
}

// abort ends a call with a status that does not wait behind its unsent messages, because it drops them. With refuse,
// a call whose response has begun is reset as refused instead.
func (c *conn) abort(s *call, st *status.Status, refuse bool) {
	c.mu.Lock()
	if c.calls[s.id] != s {
		c.mu.Unlock()
		return
	}
	queue := c.detachQueue(s)
	s.status = st
	if refuse && s.headersSent {
		c.out = appendReset(c.out, s.id, http2.ErrCodeRefusedStream)
		if !s.requestEnded {
			c.interrupted.add(s.id)
		}
	} else {
		c.out = c.trailersOf(c.out, s)
	}
	c.remove(s)
	c.startWriter()
	c.mu.Unlock()
	s.End(context.Canceled)
	queue.Free()
}

// detachQueue empties a call's outbox, and returns the buffers for the caller to free. conn.mu must be held.
func (c *conn) detachQueue(s *call) mem.BufferSlice {
	queue := s.queue
	c.enqueued(s, -s.queued)
	s.queue, s.offset = nil, 0
	s.dropBody()
	c.leaveLane(s)
	if i := slices.Index(c.ready, s); i >= 0 {
		c.ready, s.queues = slices.Delete(c.ready, i, i+1), false
	}
	return queue
}

// take removes from the outboxes as much as the client's windows and one write allow. conn.mu must be held. Reading the
// buffers may be slow, so that is left to the caller.
func (c *conn) take() []piece {
	c.pieces = c.pieces[:0]
	for room := writeMax; room > 0 && c.window > 0 && len(c.ready) > 0; {
		s := c.ready[0]
		c.ready[0], c.ready, s.queues = nil, c.ready[1:], false
		if s.window <= 0 { // the client has shrunk the window
			continue
		}
		n := int(min(int64(s.queued), frameMax, c.window, s.window))
		c.window, s.window = c.window-int64(n), s.window-int64(n)
		c.enqueued(s, -n)
		room -= n
		first := len(c.pieces)
		for left := n; left > 0; {
			b := s.queue[0]
			p := piece{buf: b, from: s.offset, to: min(b.Len(), s.offset+left)}
			if left -= p.to - p.from; p.to < b.Len() {
				b.Ref()
				s.offset = p.to
			} else {
				s.queue[0], s.queue, s.offset = nil, s.queue[1:], 0
			}
			c.pieces = append(c.pieces, p)
		}
		c.pieces[first].frame, c.pieces[first].stream = n, s.id
		switch {
		case s.queued > 0:
			c.makeReady(s)
		case s.status != nil:
			c.pieces[len(c.pieces)-1].tail = c.trailersOf(nil, s)
			c.remove(s)
		}
		if s.queued-s.ahead <= unsentMax/2 && s.room != nil {
			select {
			case s.room <- struct{}{}:
			default:
			}
		}
	}
	c.spoke = c.spoke || len(c.pieces) > 0
	return c.pieces
}

// appendTo appends a piece, and gives its buffer back.
func (p *piece) appendTo(b []byte) []byte {
	if p.frame > 0 {
		b = appendFrame(b, p.frame, http2.FrameData, 0, p.stream)
	}
	b = append(b, p.buf.ReadOnlyData()[p.from:p.to]...)
	p.buf.Free()
	b = append(b, p.tail...)
	*p = piece{}
	return b
}
