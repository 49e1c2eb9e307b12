package grpcserver

import (
	"errors"
	"time"

	"github.com/pontoon-kv/pontoon/api/intake"
)

const (
	pushBackMax = time.Second
	// delayedBytes is the memory of a call without its request and its header fields.
	delayedBytes = 2 << 10
)

// pushBack delays the response to a call that has failed with an intake.FullError, so that its caller waits instead of
// retrying. It returns false if the response has to be sent now.
//
// Unlike a pause of the reader, a smaller connection window or a limit on streams, this holds up nothing else on the
// connection, such as keep-alives, pings, cancellations, or other users behind a proxy.
func (c *conn) pushBack(s *call, err error) bool {
	if _, full := errors.AsType[intake.FullError](err); !full || c.shortOfStreams() {
		return false
	}
	srv, bytes, delay := c.srv, int64(delayedBytes+s.head.size), pushBackMax
	if deadline, ok := s.Deadline(); ok { // a timeout would not tell the client that the call had no effect
		delay = min(delay, time.Until(deadline)/2)
	}
	if srv.delayed.Add(bytes) > int64(srv.cfg.UnsentBytes/4) {
		srv.delayed.Add(-bytes)
		return false
	}
	s.Answered() // drops the last reference to the request
	c.mu.Lock()
	c.leaveLane(s) // or the calls behind it would wait too
	c.mu.Unlock()
	time.AfterFunc(delay, func() {
		c.finish(s, nil, statusOf(err))
		srv.delayed.Add(-bytes)
		c.flush()
	})
	return true
}

// shortOfStreams reports whether the client has used over half of the streams that it may open.
func (c *conn) shortOfStreams() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	limit := c.srv.cfg.MaxConcurrentStreams
	return limit > 0 && len(c.calls) > int(limit/2)
}
