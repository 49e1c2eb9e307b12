package grpcserver

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/intake"
	"golang.org/x/net/http2"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

const (
	// repliesMax bounds the answers to pings, settings and wrong frames that wait for a client that reads
	// nothing, and uselessMax the frames in a row that do nothing.
	repliesMax = 10000
	uselessMax = 10000
	// resetMax limits a connection's calls that the client has canceled but whose handlers still run.
	resetMax = 1000
	// continuationsMax bounds the frames of one block of headers.
	continuationsMax = 128
)

// conn is a connection. The reader is the goroutine of serve.
type conn struct {
	srv    *Server
	nc     net.Conn
	ctx    context.Context // carries the peer's identity, and ends with the connection
	cancel context.CancelFunc
	opened time.Time
	heard  atomic.Int64 // when the client last sent anything, as a time.Duration since opened
	sender *intake.Sender

	// These belong to the reader.
	r       reader
	headers *headerDecoder
	last    uint32 // the greatest stream ID that the client has used
	recent  *call  // the call of the last HEADERS frame, if the reader has not waited since; it usually gets the next DATA frame
	block   block  // an incomplete header block
	useless int
	credit  uint32 // bytes of data that were read, but not yet returned in a WINDOW_UPDATE
	wakes   bool   // the reader has to request a flush before it waits for the client
	pings   pingPolicy

	mu       sync.Mutex
	changed  sync.Cond         // signalled when the reader may be able to continue
	calls    map[uint32]*call  // guarded by mu: the calls whose responses are not complete
	newest   uint32            // guarded by mu: the greatest stream ID that has started a call
	resets   int               // guarded by mu: handlers that still run for canceled calls
	lanes    map[laneKey]*lane // guarded by mu: the lanes in use; see lanes.go
	draining bool              // guarded by mu: new calls are left to another connection
	left     bool              // guarded by mu: it is draining, and its last call has ended
	probed   chan struct{}     // guarded by mu: closed when the probePing in flight is answered; nil without one
	output                     // guarded by mu

	interrupted interruptedStreams // guarded by mu
}

// block is the beginning of a block of headers.
type block struct {
	frame frame
	data  []byte // nil: there is none
	count int
}

func newConn(s *Server, nc net.Conn, info credentials.AuthInfo) *conn {
	c := &conn{srv: s, nc: nc, opened: time.Now(), r: reader{from: nc}, calls: map[uint32]*call{}}
	c.changed.L, c.lanes, c.sender = &c.mu, map[laneKey]*lane{}, s.cfg.Intake.NewSender()
	c.ctx, c.cancel = context.WithCancel(peer.NewContext(context.Background(), &peer.Peer{
		Addr: nc.RemoteAddr(), LocalAddr: nc.LocalAddr(), AuthInfo: info,
	}))
	c.headers = newHeaderDecoder(s, c.ctx)
	c.pings.idleAllowed = info != nil && info.AuthType() == "tls"
	c.output.init()
	return c
}

// serve reads until the connection ends.
func (c *conn) serve() {
	alive := c.keepAlive()
	err := c.read()
	alive.Stop()
	if b, ok := errors.AsType[*broken](err); ok {
		c.mu.Lock()
		c.out = appendGoAway(c.out, c.last, b.code, b.text)
		c.mu.Unlock()
		_ = c.nc.SetDeadline(time.Now().Add(time.Second))
		c.flush()
		// If the connection were closed now, the client might get an error before it has read the reason.
		_, _ = io.Copy(io.Discard, c.nc)
	}
	c.fail(err)
}

// fail ends the connection and all of its calls.
func (c *conn) fail(err error) {
	if err == nil {
		err = net.ErrClosed
	}
	c.mu.Lock()
	if c.failed == nil {
		c.failed = err
	}
	calls := c.calls
	c.calls = map[uint32]*call{}
	c.changed.Broadcast()
	c.mu.Unlock()
	_ = c.nc.Close()
	c.cancel()
	for _, s := range calls {
		s.End(context.Canceled)
		c.dropQueue(s)
	}
}

func (c *conn) read() error {
	preface, err := c.r.peek(len(http2.ClientPreface))
	if err != nil {
		return err
	}
	if string(preface) != http2.ClientPreface {
		return breaks(http2.ErrCodeProtocol, "invalid HTTP/2 preface")
	}
	c.r.discard(len(preface))
	c.greet()
	for first := true; ; first = false {
		b, err := c.peek(frameHeader)
		if err != nil {
			return err
		}
		f := parseFrame(b)
		if f.length > frameMax {
			return breaks(http2.ErrCodeFrameSize, "a frame is too large")
		}
		if b, err = c.peek(frameHeader + f.length); err != nil {
			return err
		}
		if first && (f.kind != http2.FrameSettings || f.flags.Has(http2.FlagSettingsAck)) {
			return breaks(http2.ErrCodeProtocol, "the first frame is not SETTINGS")
		}
		if err := c.handle(f, b[frameHeader:]); err != nil {
			return err
		}
		c.r.discard(frameHeader + f.length)
	}
}

// peek returns the next n bytes. Before it waits for the client, it has pending frames written, because the
// client may be waiting for them.
func (c *conn) peek(n int) ([]byte, error) {
	if len(c.r.unread) >= n {
		return c.r.peek(n)
	}
	c.recent = nil // it may end at its deadline meanwhile, and must not keep its buffer
	if c.wakes {
		c.wakes = false
		c.flushLater() // the reader must not block in a write: the client may itself be blocked writing
	}
	b, err := c.r.peek(n)
	c.heard.Swap(int64(time.Since(c.opened))) // unlike Store, it also orders the reader after tests that inspect it
	return b, err
}

// throttle blocks the reader while a client does not even read headers and control frames, or has canceled many calls
// whose handlers still run. conn.mu must be held.
func (c *conn) throttle() {
	for c.failed == nil && (c.resets > resetMax || len(c.out) > outStop) {
		c.startWriter()
		c.changed.Wait()
	}
}

// greet sends the server's settings.
func (c *conn) greet() {
	cfg := &c.srv.cfg
	c.mu.Lock()
	defer c.mu.Unlock()
	var s []byte
	if cfg.MaxConcurrentStreams > 0 {
		s = appendSetting(s, http2.SettingMaxConcurrentStreams, cfg.MaxConcurrentStreams)
	}
	s = appendSetting(s, http2.SettingInitialWindowSize, c.srv.initialWindow)
	s = appendSetting(s, http2.SettingMaxHeaderListSize, headersMax)
	c.out = append(appendFrame(c.out, len(s), http2.FrameSettings, 0, 0), s...)
	c.out = appendWindowUpdate(c.out, 0, cfg.ConnWindow-windowStart)
	c.wakes = true
}

// handle handles a frame. An error ends the connection.
func (c *conn) handle(f frame, p []byte) error {
	if c.block.data != nil && (f.kind != http2.FrameContinuation || f.stream != c.block.frame.stream) {
		return breaks(http2.ErrCodeProtocol, "header block was interrupted")
	}
	useful := true
	var err error
	switch f.kind {
	case http2.FrameData:
		useful = len(p) > 0 || f.flags.Has(http2.FlagDataEndStream)
		err = c.onData(f, p)
	case http2.FrameHeaders:
		err = c.onHeaders(f, p)
	case http2.FrameContinuation:
		err = c.onContinuation(f, p)
	case http2.FrameRSTStream:
		err = c.onReset(f, p)
	case http2.FrameSettings:
		err = c.onSettings(f, p)
	case http2.FramePing:
		err = c.onPing(f, p)
	case http2.FrameWindowUpdate:
		err = c.onWindowUpdate(f, p)
	case http2.FrameGoAway:
		if f.stream != 0 {
			err = breaks(http2.ErrCodeProtocol, "GOAWAY with a stream ID")
		}
	case http2.FramePriority:
		useful = false
		switch {
		case f.stream == 0:
			err = breaks(http2.ErrCodeProtocol, "PRIORITY without a stream ID")
		case len(p) != 5:
			err = breaks(http2.ErrCodeFrameSize, "invalid PRIORITY length")
		case binary.BigEndian.Uint32(p)&idMax == f.stream:
			err = breaks(http2.ErrCodeProtocol, "a stream depends on itself")
		}
	case http2.FramePushPromise:
		err = breaks(http2.ErrCodeProtocol, "clients cannot push")
	default: // frames of unknown kinds are ignored
		useful = false
	}
	if c.useless++; useful {
		c.useless = 0
	} else if c.useless > uselessMax {
		return breaks(http2.ErrCodeEnhanceYourCalm, "too many empty frames")
	}
	return err
}

func (c *conn) onHeaders(f frame, p []byte) error {
	if f.stream%2 == 0 {
		return breaks(http2.ErrCodeProtocol, "HEADERS with an invalid stream ID")
	}
	p, err := unpad(f, p)
	if err != nil {
		return err
	}
	if f.flags.Has(http2.FlagHeadersEndHeaders) {
		return c.open(f, p)
	}
	c.block = block{frame: f, data: append(make([]byte, 0, 2*len(p)+1), p...)}
	return nil
}

func (c *conn) onContinuation(f frame, p []byte) error {
	b := &c.block
	if b.data == nil {
		return breaks(http2.ErrCodeProtocol, "unexpected CONTINUATION")
	}
	b.data = append(b.data, p...)
	if b.count++; len(b.data) > headersMax || b.count > continuationsMax {
		return breaks(http2.ErrCodeEnhanceYourCalm, "too many headers")
	}
	if !f.flags.Has(http2.FlagContinuationEndHeaders) {
		return nil
	}
	whole := *b
	*b = block{}
	return c.open(whole.frame, whole.data)
}

// open begins a call, or ends a request by its trailers.
func (c *conn) open(f frame, p []byte) error {
	end := f.flags.Has(http2.FlagHeadersEndStream)
	if f.stream <= c.last {
		return c.trailers(f.stream, p, end)
	}
	c.last = f.stream
	h, err := c.headers.read(p)
	if err != nil {
		return err
	}
	if h.reset != 0 {
		return c.resetStream(f.stream, h.reset, end)
	}
	s := &call{conn: c, id: f.stream, head: h}
	c.mu.Lock()
	c.throttle()
	refused := c.srv.cfg.MaxConcurrentStreams > 0 && len(c.calls) >= int(c.srv.cfg.MaxConcurrentStreams)
	switch {
	case c.failed != nil || c.draining:
		c.interrupted.add(f.stream)
		c.mu.Unlock()
		return nil
	case refused:
		c.mu.Unlock()
		return c.resetStream(f.stream, http2.ErrCodeRefusedStream, end)
	}
	s.window, s.allowed = c.initial, int64(c.srv.initialWindow)
	c.calls[f.stream], c.newest = s, f.stream
	s.requestEnded = end && h.refusal != nil
	c.mu.Unlock()
	if h.refusal != nil {
		c.refuse(s)
		return nil
	}
	c.recent = s
	s.Start(h.ctx, transportStream{s}, h.timeout)
	if h.method.stream != nil {
		s.inbox = newInbox(c.srv.cfg.Intake.Memory())
		c.begin(s)
	} else if h.timeout >= 0 {
		s.Notify((*unfinishedRequest)(s))
	}
	if end {
		return c.requestEnds(s)
	}
	return nil
}

// trailers ends a request. gRPC has no use for what they say.
func (c *conn) trailers(stream uint32, p []byte, end bool) error {
	c.mu.Lock()
	s := c.calls[stream]
	c.mu.Unlock()
	if _, err := c.headers.read(p); err != nil {
		return err
	}
	switch {
	case s == nil && c.discards(stream, end):
		return nil
	case s == nil || s.requestEnded:
		return breaks(http2.ErrCodeStreamClosed, "HEADERS on a closed stream")
	case !end:
		return c.reset(s, http2.ErrCodeProtocol)
	}
	return c.requestEnds(s)
}

func (c *conn) onData(f frame, p []byte) error {
	if f.stream == 0 || f.stream > c.last {
		return breaks(http2.ErrCodeProtocol, "DATA on an idle stream")
	}
	if c.credit += uint32(f.length); c.credit >= c.srv.cfg.ConnWindow/4 {
		c.mu.Lock()
		c.throttle()
		c.out, c.credit, c.wakes = appendWindowUpdate(c.out, 0, c.credit), 0, true
		c.mu.Unlock()
	}
	data, err := unpad(f, p)
	if err != nil {
		return err
	}
	s := c.recent
	if s == nil || s.id != f.stream {
		c.mu.Lock()
		s = c.calls[f.stream]
		c.mu.Unlock()
	}
	if s == nil && c.discards(f.stream, f.flags.Has(http2.FlagDataEndStream)) {
		return nil
	}
	if s == nil {
		return c.resetStream(f.stream, http2.ErrCodeStreamClosed, true)
	}
	if s.requestEnded {
		return c.reset(s, http2.ErrCodeStreamClosed)
	}
	if s.discards {
		return nil
	}
	s.received += int64(len(data))
	if err := s.take(data); err != nil {
		c.reject(s, err)
		return nil
	}
	if f.flags.Has(http2.FlagDataEndStream) {
		return c.requestEnds(s)
	}
	if !s.arrive(f.length) {
		return c.reset(s, http2.ErrCodeFlowControl)
	}
	return nil
}

// reject ends a call whose request cannot be taken. It is called by the reader.
func (c *conn) reject(s *call, err error) {
	c.finish(s, nil, statusOf(err))
	s.message.free()
	s.discards, c.recent, c.wakes = true, nil, true
}

// requestEnds handles the end of a request.
func (c *conn) requestEnds(s *call) error {
	c.mu.Lock()
	s.requestEnded = true
	c.mu.Unlock()
	switch {
	case s.discards:
	case s.head.length >= 0 && s.head.length != s.received:
		return c.reset(s, http2.ErrCodeProtocol)
	case s.inbox != nil:
		s.inbox.end(io.EOF)
	case !s.message.body.Complete():
		c.reject(s, errNoMemory)
	default:
		c.begin(s)
	}
	return nil
}

// begin starts the handler.
func (c *conn) begin(s *call) {
	c.mu.Lock()
	s.running, s.behind = true, len(c.lanes) > 0
	waits := s.behind && c.blocking(s) != nil
	c.mu.Unlock()
	if q := s.head.method.fastPath; q != nil && !waits && s.tryFastPath(q) {
		return
	}
	c.srv.run(s.serve)
}

// returned notes that a handler has returned.
func (c *conn) returned(s *call) {
	s.decoded.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	s.running = false
	s.dropBody()
	if s.orphan {
		c.resets--
		c.changed.Broadcast()
	}
}

func (c *conn) onReset(f frame, p []byte) error {
	switch {
	case f.stream == 0 || f.stream > c.last:
		return breaks(http2.ErrCodeProtocol, "RST_STREAM on an idle stream")
	case len(p) != 4:
		return breaks(http2.ErrCodeFrameSize, "invalid RST_STREAM length")
	}
	c.mu.Lock()
	s := c.calls[f.stream]
	c.mu.Unlock()
	if s != nil {
		c.forget(s)
	} else {
		c.discards(f.stream, true)
	}
	return nil
}

// reset resets a stream whose client has broken a rule.
func (c *conn) reset(s *call, code http2.ErrCode) error {
	c.forget(s)
	return c.resetStream(s.id, code, s.requestEnded)
}

// forget ends a call that gets no answer.
func (c *conn) forget(s *call) {
	if c.recent == s {
		c.recent = nil
	}
	c.mu.Lock()
	if c.calls[s.id] == s {
		delete(c.calls, s.id)
		if s.running {
			s.orphan = true
			c.resets++
		}
	}
	// If this was the last call of a draining connection, a flush starts the timeout for closing it.
	c.wakes = c.wakes || c.draining
	c.mu.Unlock()
	s.End(context.Canceled)
	c.dropQueue(s)
}

// reply appends an answer to a frame of the client.
func (c *conn) reply(add func([]byte) []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.replies++; c.replies > repliesMax {
		return breaks(http2.ErrCodeEnhanceYourCalm, "the client is not reading control frames")
	}
	c.out, c.wakes = add(c.out), true
	return nil
}
