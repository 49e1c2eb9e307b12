package grpcserver

// Buffered returns the bytes in the buffers of all connections and calls, and the number of calls and lanes.
// The readers must be blocked, as they are after synctest.Wait.
func (s *Server) Buffered() (bytes, calls int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.mu.Lock()
		bytes, calls = bytes+cap(c.out)+cap(c.spare), calls+len(c.calls)+len(c.lanes)
		for _, call := range c.calls {
			if bytes += call.queued; call.message.data != nil {
				bytes += cap(*call.message.data)
			}
			if call.inbox != nil {
				bytes += int(call.inbox.size())
			}
		}
		c.mu.Unlock()
		c.heard.Add(0) // orders these reads before the reader's next frame, for the race detector
	}
	return bytes, calls
}

// Congested reports whether any lane holds back new calls.
func (s *Server) Congested() (congested bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.mu.Lock()
		for _, l := range c.lanes {
			congested = congested || c.congested(l)
		}
		c.mu.Unlock()
	}
	return congested
}
