package session

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// keepSession is the Session's only goroutine. It opens sessions, closes those whose sequencer is unreachable, and
// fails requests that have waited too long.
func (s *Session) keepSession() {
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.wake:
		case <-t.C:
		}
		t.Reset(s.tend())
	}
}

// tend handles the timeouts and keep-alives that are due, and returns the time until the next one.
func (s *Session) tend() time.Duration {
	d := s.cfg.Timeout
	now := s.now()
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return d
	}
	s.mu.x.Expire(now-5*d, exchange.ErrNoSequencer)
	_, _, ready := s.mu.x.Session()
	k := &s.mu.conn
	next, silent := d/4, now-max(s.mu.heard, s.mu.sent)
	// A late response shows that the network is slow. With a fixed timeout no session would ever open.
	patience := min(max(d/2, 2*k.late), 2*d)
	switch {
	case ready && s.mu.x.InFlight() > 0 && now-s.mu.answered > 2*d:
		// The transport fails the exchanges with a node that is down. This one is alive, but stuck.
		s.log.Warn("sequencer is unreachable; closing the session")
		s.mu.x.Close()
		s.lostLocked(0, now)
	case ready && silent >= d:
		if o, ok := s.nextLocked(true); ok {
			s.mu.outbox = append(s.mu.outbox, o)
		}
	case ready && s.mu.x.InFlight() == 0:
		next = max(next, d-silent)
	case ready:
	case k.elected != 0 && (k.since == 0 || k.node != k.elected):
		k.hint, k.elected = k.elected, 0
		s.openLocked(now)
	case k.since != 0 && now-k.since < patience:
		next = k.since + patience - now // an opening request is in flight
	case now >= k.notAt:
		s.openLocked(now)
	default:
		next = min(next, k.notAt-now)
	}
	s.drive()
	return max(next, time.Millisecond)
}

// openLocked opens a session with the node that is most likely the sequencer.
func (s *Session) openLocked(now time.Duration) {
	k := &s.mu.conn
	k.node = s.pickLocked()
	k.hint = 0
	k.since = now
	k.opened = false
	s.mu.outbox = append(s.mu.outbox[:0], outgoing{to: k.node, req: s.mu.x.Open(), at: now})
}

// pickLocked follows a hint, which may name a node to which the group has just moved. Without a hint, it
// tries the placement nodes in turn.
func (s *Session) pickLocked() ids.NodeID {
	k := &s.mu.conn
	if k.hint != 0 && (k.hint != s.cfg.Node || s.cfg.Local.Present()) {
		return k.hint
	}
	if k.turn == 0 && s.cfg.Local.Present() && k.node == 0 {
		return s.cfg.Node
	}
	nodes := s.candidatesLocked()
	for range nodes {
		n := nodes[k.turn%len(nodes)]
		k.turn++
		if n != s.cfg.Node || s.cfg.Local.Present() {
			return n
		}
	}
	return nodes[0]
}

// Candidate returns the i-th of the nodes that may have a replica of the placement group, wrapping around.
func (s *Session) Candidate(i int) ids.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	nodes := s.candidatesLocked()
	return nodes[i%len(nodes)]
}

// candidatesLocked returns the nodes that may have a replica of the placement group: the known ones, and this
// node if it has received one since.
func (s *Session) candidatesLocked() []ids.NodeID {
	if !s.cfg.Local.Present() || slices.Contains(s.mu.nodes, s.cfg.Node) {
		return s.mu.nodes
	}
	return append(slices.Clone(s.mu.nodes), s.cfg.Node)
}
