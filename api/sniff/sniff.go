// Package sniff serves several protocols on one listener, by the first bytes of each connection.
package sniff

import (
	"context"
	"net"
	"strings"
	"sync"
	"time"
)

// Conn is a connection whose first bytes may have been inspected. Read returns them again.
type Conn struct {
	net.Conn
	Local  net.Addr // a matcher may set it to replace the local address
	seen   []byte
	failed bool // a read has failed or timed out, so no more bytes are awaited
	closed func()
}

// OnClose registers f to run on the first Close. Only a matcher may call it, and only once per connection.
func (c *Conn) OnClose(f func()) { c.closed = sync.OnceFunc(f) }

// NetConn returns the wrapped connection.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// LocalAddr implements net.Conn.
func (c *Conn) LocalAddr() net.Addr {
	if c.Local != nil {
		return c.Local
	}
	return c.Conn.LocalAddr()
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	if c.closed != nil {
		defer c.closed()
	}
	return c.Conn.Close()
}

// HasPrefix reports whether the client's bytes begin with one of the prefixes. It waits only for bytes that
// can change the result.
func (c *Conn) HasPrefix(prefixes ...string) bool {
	for {
		missing := 0
		for _, p := range prefixes {
			if strings.HasPrefix(string(c.seen), p) {
				return true
			}
			if strings.HasPrefix(p, string(c.seen)) {
				missing = max(missing, len(p)-len(c.seen))
			}
		}
		if missing == 0 || c.failed {
			return false
		}
		more := make([]byte, missing)
		n, err := c.Conn.Read(more)
		c.seen, c.failed = append(c.seen, more[:n]...), err != nil
	}
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if len(c.seen) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.seen)
	c.seen = c.seen[n:]
	return n, nil
}

// Mux distributes the connections of a listener.
type Mux struct {
	root    net.Listener
	timeout time.Duration
	routes  []*route
	done    chan struct{} // closed when Serve stops accepting
}

// New makes a Mux. After timeout, a connection is matched by the bytes that it has sent so far.
func New(l net.Listener, timeout time.Duration) *Mux {
	return &Mux{root: l, timeout: timeout, done: make(chan struct{})}
}

// Any matches every connection.
func Any(*Conn) bool { return true }

// Match returns a listener for the connections that match, unless an earlier one takes them. Its connections
// are of type *Conn, and closing it closes the Mux's listener. Match must be called before Serve.
func (m *Mux) Match(matches func(*Conn) bool) net.Listener {
	r := &route{Listener: m.root, matches: matches, conns: make(chan net.Conn), done: m.done}
	m.routes = append(m.routes, r)
	return r
}

// Serve accepts connections until the listener fails, and returns that error. After a temporary error, such as
// a lack of file descriptors, it calls pause and continues. Connections that are not matched yet are closed
// when ctx ends or Serve returns.
func (m *Mux) Serve(ctx context.Context, pause func(error)) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	defer close(m.done)
	for {
		c, err := m.root.Accept()
		if t, ok := err.(temporary); ok && t.Temporary() {
			pause(err)
			continue
		}
		if err != nil {
			return err
		}
		wg.Go(func() {
			if c := (&Conn{Conn: c}); !m.deliver(ctx, c) {
				_ = c.Close()
			}
		})
	}
}

// deliver reports whether a listener has accepted the connection.
func (m *Mux) deliver(ctx context.Context, c *Conn) bool {
	stop := context.AfterFunc(ctx, func() { _ = c.Conn.Close() })
	defer stop()
	_ = c.SetReadDeadline(time.Now().Add(m.timeout)) // if it fails, so does the read
	for _, r := range m.routes {
		if !r.matches(c) {
			continue
		}
		if !stop() {
			return false
		}
		_ = c.SetReadDeadline(time.Time{})
		select {
		case r.conns <- c:
			return true
		case <-m.done:
			return false
		}
	}
	return false
}

type route struct {
	net.Listener
	matches func(*Conn) bool
	conns   chan net.Conn
	done    <-chan struct{}
}

func (r *route) Accept() (net.Conn, error) {
	select {
	case c := <-r.conns:
		return c, nil
	case <-r.done:
		return nil, net.ErrClosed
	}
}

// temporary is an error of Accept after which others may succeed.
type temporary interface{ Temporary() bool }

var _ temporary = (*net.OpError)(nil)
