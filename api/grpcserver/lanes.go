package grpcserver

import "slices"

const (
	// A lane is congested while it has congestedResponses with Config.UnsentBytes that are not sent.
	congestedResponses = 16
	// responseOverhead is what an unsent response costs besides its data.
	responseOverhead = 1 << 10
	// heldMax limits the calls that wait in a lane. Further ones are rejected.
	heldMax = 4096
)

// lane has the unsent responses to one kind of unary call on a connection. While a client does not read
// them, only calls of the same kind wait: a put or a get never waits for lists. It is guarded by conn.mu.
type lane struct {
	key              laneKey
	responses, bytes int
	held             []*call
	// released counts calls that have left held and have no response yet. If all left at once, their
	// responses would be unlimited again.
	released int
}

type laneKey struct {
	method *method
	list   bool
}

// laneState is a call's part in its lane. It is guarded by conn.mu.
type laneState struct {
	lane     *lane
	turn     chan struct{} // closed when the call is released; nil: it is not held
	released bool
	charged  int // bytes of its response
}

func (c *conn) congested(l *lane) bool {
	return l.responses >= congestedResponses && l.bytes >= c.srv.cfg.UnsentBytes
}

// blocking returns a call's lane if the call has to wait in it. conn.mu must be held.
func (c *conn) blocking(s *call) *lane {
	if l := c.lanes[laneKey{s.head.method, s.list}]; l != nil && (len(l.held) > 0 || c.congested(l)) {
		return l
	}
	return nil
}

// awaitTurn waits until the handler of a unary call may run.
func (s *call) awaitTurn(req any) error {
	c := s.conn
	s.list = c.srv.cfg.IsList != nil && c.srv.cfg.IsList(req)
	if !s.behind {
		return nil
	}
	c.mu.Lock()
	l := c.blocking(s)
	if l == nil || c.calls[s.id] != s {
		c.mu.Unlock()
		return nil
	}
	if len(l.held) >= heldMax {
		c.mu.Unlock()
		return errNoMemory
	}
	turn := make(chan struct{})
	s.lane, s.turn, l.held = l, turn, append(l.held, s)
	c.mu.Unlock()
	select {
	case <-turn:
		return nil
	case <-s.Done():
		return s.gone()
	}
}

// charge counts a response that has to wait for the client. conn.mu must be held.
func (c *conn) charge(s *call) {
	l := s.lane
	if l == nil {
		key := laneKey{s.head.method, s.list}
		if l = c.lanes[key]; l == nil {
			l = &lane{key: key}
			c.lanes[key] = l
		}
	}
	s.lane, s.charged = l, s.queued+responseOverhead
	l.responses, l.bytes = l.responses+1, l.bytes+s.charged
	if s.released {
		s.released = false
		l.released--
		c.release(l)
	}
}

// leaveLane removes a call that has ended, in whatever way, from its lane. conn.mu must be held.
func (c *conn) leaveLane(s *call) {
	l := s.lane
	switch {
	case l == nil:
		return
	case s.charged > 0:
		l.responses, l.bytes = l.responses-1, l.bytes-s.charged
	case s.released:
		l.released--
	case s.turn != nil:
		l.held = slices.DeleteFunc(l.held, func(other *call) bool { return other == s })
	}
	s.laneState = laneState{}
	c.release(l)
}

// release lets held calls run. conn.mu must be held.
func (c *conn) release(l *lane) {
	for len(l.held) > 0 && l.released < congestedResponses && !c.congested(l) {
		s := l.held[0]
		l.held[0], l.held = nil, l.held[1:]
		close(s.turn)
		s.turn, s.released = nil, true
		l.released++
	}
	if l.responses == 0 && l.released == 0 && len(l.held) == 0 {
		delete(c.lanes, l.key)
	}
}
