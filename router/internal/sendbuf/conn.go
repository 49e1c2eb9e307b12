package sendbuf

import (
	"context"
	"net"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// clientConn is a connection of clients. It has the answers that were not sent yet, and gives back their
// memory when it is closed.
type clientConn struct {
	net.Conn
	u      *Tracker
	mu     sync.Mutex
	held   map[*held]struct{} // guarded by mu
	closed bool               // guarded by mu
}

// clientAddr is the address by which a handler finds its connection.
type clientAddr struct {
	net.Addr
	conn *clientConn
}

type connKey struct{}

// connOf returns the connection of a call, or nil.
func connOf(ctx context.Context) *clientConn {
	if c, ok := ctx.Value(connKey{}).(*clientConn); ok {
		return c
	}
	if p, ok := peer.FromContext(ctx); ok {
		if a, ok := p.Addr.(clientAddr); ok {
			return a.conn
		}
	}
	return nil
}

// Credentials returns the credentials of a gRPC server that knows its connections.
func (u *Tracker) Credentials(c credentials.TransportCredentials) credentials.TransportCredentials {
	return unsentCredentials{c, u}
}

type unsentCredentials struct {
	credentials.TransportCredentials
	u *Tracker
}

// ServerHandshake implements credentials.TransportCredentials.
func (c unsentCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	return &clientConn{Conn: conn, u: c.u}, info, nil
}

// Clone implements credentials.TransportCredentials.
func (c unsentCredentials) Clone() credentials.TransportCredentials { return c }

// RemoteAddr implements net.Conn.
func (c *clientConn) RemoteAddr() net.Addr { return clientAddr{c.Conn.RemoteAddr(), c} }

// Close implements net.Conn.
func (c *clientConn) Close() error {
	defer c.forget()
	return c.Conn.Close()
}

// forget gives back the memory of all answers.
func (c *clientConn) forget() {
	c.mu.Lock()
	held := c.held
	c.held, c.closed = nil, true
	c.mu.Unlock()
	for h := range held {
		h.end()
	}
}

// add adds an answer that waits. It returns false if the connection is closed.
func (c *clientConn) add(h *held) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	if len(c.held) == 0 {
		c.held = map[*held]struct{}{}
		c.u.mu.Lock()
		c.u.conns[c] = struct{}{}
		c.u.mu.Unlock()
	}
	c.held[h] = struct{}{}
	return true
}

func (c *clientConn) remove(h *held) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.held, h)
	if len(c.held) == 0 {
		c.u.mu.Lock()
		delete(c.u.conns, c)
		c.u.mu.Unlock()
	}
}

// unsent returns the bytes of the answers of which the client has taken nothing since a moment, and when it
// last took something of one of them.
func (c *clientConn) unsent(since time.Time) (bytes int64, moved time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for h := range c.held {
		h.mu.Lock()
		if h.moved.Before(since) {
			bytes += h.grant.Bytes()
			if h.moved.After(moved) {
				moved = h.moved
			}
		}
		h.mu.Unlock()
	}
	return bytes, moved
}

// drop drops what can be read again of the lists of which the client has taken nothing since a moment.
func (c *clientConn) drop(since time.Time) {
	c.mu.Lock()
	var stalled []*held
	for h := range c.held {
		h.mu.Lock()
		if h.moved.Before(since) {
			stalled = append(stalled, h)
		}
		h.mu.Unlock()
	}
	c.mu.Unlock()
	for _, h := range stalled {
		if a := h.answer.Value(); a != nil && a.list != nil {
			a.list.drop()
		}
	}
}

// breaks reports whether nothing more is sent once the connection is closed.
func (c *clientConn) breaks() bool {
	if c == nil {
		return false
	}
	_, request := c.Conn.(requestConn)
	return !request
}

// Known makes the connection of a request known that comes through Go's HTTP server. To close it ends the
// request only.
func (u *Tracker) Known(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := &clientConn{Conn: requestConn{w: w, r: r}, u: u}
		defer c.forget()
		h.ServeHTTP(movingWriter{w, c}, r.WithContext(context.WithValue(r.Context(), connKey{}, c)))
	})
}

type requestConn struct {
	net.Conn // nil
	w        http.ResponseWriter
	r        *http.Request
}

func (c requestConn) RemoteAddr() net.Addr { return requestAddr(c.r.RemoteAddr) }

// Close makes writes of the answer fail that are under way.
func (c requestConn) Close() error {
	return http.NewResponseController(c.w).SetWriteDeadline(time.Now())
}

type requestAddr string

func (requestAddr) Network() string  { return "tcp" }
func (a requestAddr) String() string { return string(a) }
