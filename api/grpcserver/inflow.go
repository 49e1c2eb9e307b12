package grpcserver

import (
	"github.com/pontoon-kv/pontoon/api/intake"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// The connection's receive window is always returned as data arrives: calls are independent, and one that
// waits must not stop the others. Only the windows of streams hold a client back:
//
//	initial window ─► the prefix announces the length ─► Config.Intake admits it ─► a window for the rest

// inflow is the flow control of a call's request. It is guarded by conn.mu.
type inflow struct {
	arrived, allowed int64        // bytes of the stream's data that have arrived, and that its window allows
	missing          int          // bytes of the current message that have not arrived
	body             *intake.Body // the current message's memory reservation; nil if it needs none
	deferred         bool         // body waits for admission
}

// errNoMemory rejects a request that has had no effect.
var errNoMemory = rpctypes.ErrGRPCRequestTooManyRequests

// announce asks for the memory of a message that is still arriving.
func (s *call) announce(bytes int64) {
	c, m := s.conn, &s.message
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[s.id] != s || s.status != nil {
		return // nothing would release it; arrive drops the data
	}
	var body *intake.Body // guarded by c.mu
	body, m.admitted = c.sender.Announce(bytes, func(admitted bool) {
		if !admitted {
			c.finish(s, nil, statusOf(errNoMemory))
		}
		c.mu.Lock()
		if admitted && s.body == body {
			s.deferred = false
			s.widen()
		}
		c.mu.Unlock()
		c.flush()
	})
	m.body, s.body, s.deferred, s.missing = body, body, !m.admitted, 0
}

// arrive accounts for a frame that the reader has taken. It returns false if the frame exceeds the window.
func (s *call) arrive(length int) bool {
	c, m := s.conn, &s.message
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls[s.id] != s || s.status != nil {
		s.discards = true
		m.free()
		return true
	}
	if m.body == nil {
		s.body, s.deferred = nil, false // the message is in the inbox, with its body
	}
	s.arrived, s.missing, m.admitted = s.arrived+int64(length), s.expected(), !s.deferred
	// Until a client has our settings, it uses the protocol's initial window.
	if s.arrived > s.allowed+windowStart {
		return false
	}
	c.wakes = s.widen() || c.wakes
	return true
}

// expected returns how much of the current message is still to come. It is called by the reader.
func (s *call) expected() int {
	m := &s.message
	switch {
	case m.data == nil, s.head.web != nil && len(*m.data) <= intake.Free:
		return 0
	case s.head.web != nil:
		return s.webLength() - len(*m.data)
	}
	return m.length() - len(*m.data)
}

// widen lets the client finish an admitted message, and send ahead while the handler keeps up. It returns
// true if there is something to write. conn.mu must be held.
func (s *call) widen() bool {
	c := s.conn
	if s.deferred || s.requestEnded || c.calls[s.id] != s {
		return false
	}
	window := int64(c.srv.initialWindow)
	if s.head.method.info.IsClientStream {
		window = int64(c.srv.streamWindow)
	}
	target := s.arrived + int64(s.missing)
	if s.allowed-s.arrived <= window*3/4 && (s.inbox == nil || s.inbox.size() <= window/2) {
		target = max(target, s.arrived+window)
	}
	if target <= s.allowed {
		return false
	}
	c.out, s.allowed = appendWindowUpdate(c.out, s.id, uint32(target-s.allowed)), target
	return true
}

// dropBody releases the request of a call that has ended. That of a unary call is in use until its handler
// returns. conn.mu must be held.
func (s *call) dropBody() {
	if s.body != nil && (!s.running || s.inbox != nil) {
		s.body.Done()
		s.body = nil
	}
}
