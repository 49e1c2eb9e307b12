package placement

import (
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// keepSession is the client's only goroutine. It opens sessions, closes silent ones, and fails joins that
// have waited too long.
func (c *Client) keepSession() {
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.wake:
		case <-t.C:
		}
		t.Reset(c.tend())
	}
}

// tend does everything that is due and returns when to call it again.
func (c *Client) tend() time.Duration {
	d := c.cfg.LeaseDuration
	now := c.now()
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		return d
	}
	c.mu.x.Expire(now-5*d, ErrNoSequencer)
	_, _, ready := c.mu.x.Session()
	k := &c.mu.conn
	next, silent := d/4, now-max(c.mu.heard, c.mu.sent)
	// A late response shows that the network is slow. With a fixed timeout no session would ever open.
	patience := min(max(d/2, 2*k.late), 2*d)
	switch {
	case ready && c.mu.x.InFlight() > 0 && now-c.mu.answered > 2*d:
		c.log.Warn("sequencer is unreachable; closing the session")
		c.mu.x.Close()
		c.lostLocked(0, now)
	case ready && silent >= d:
		if o, ok := c.nextLocked(true); ok {
			c.mu.outbox = append(c.mu.outbox, o)
		}
	case ready && c.mu.x.InFlight() == 0:
		next = max(next, d-silent)
	case ready:
	case k.since != 0 && now-k.since < patience:
		next = k.since + patience - now // an opening request is in flight
	case now >= k.notAt:
		c.openLocked(now)
	default:
		next = min(next, k.notAt-now)
	}
	c.drive()
	return max(next, time.Millisecond)
}

// openLocked opens a session with the node that is most likely the sequencer.
func (c *Client) openLocked(now time.Duration) {
	k := &c.mu.conn
	k.node = c.pickLocked()
	k.hint = 0
	k.since = now
	k.opened = false
	c.mu.outbox = append(c.mu.outbox[:0], outgoing{to: k.node, req: c.mu.x.Open(), at: now})
}

// pickLocked follows a hint, which may name a node to which the group has just moved. Without a hint, it
// tries the placement nodes in turn.
func (c *Client) pickLocked() ids.NodeID {
	k := &c.mu.conn
	if k.hint != 0 && (k.hint != c.cfg.Node || c.local()) {
		return k.hint
	}
	if k.turn == 0 && c.local() && k.node == 0 {
		return c.cfg.Node
	}
	nodes := c.candidatesLocked()
	for range nodes {
		n := nodes[k.turn%len(nodes)]
		k.turn++
		if n != c.cfg.Node || c.local() {
			return n
		}
	}
	return nodes[0]
}

// candidatesLocked returns the nodes that may have a replica of the placement group: the known ones, and this
// node if it has received one since.
func (c *Client) candidatesLocked() []ids.NodeID {
	if !c.local() || slices.Contains(c.mu.nodes, c.cfg.Node) {
		return c.mu.nodes
	}
	return append(slices.Clone(c.mu.nodes), c.cfg.Node)
}
