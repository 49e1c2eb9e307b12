package sendbuf

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// clientConn is a connection of clients. It has the answers that were not sent yet, and gives back their
// memory when it is closed.
type clientConn struct {
	net.Conn
	progress
	u *Tracker
	// queuesMessages says that the server has no limit of its own on the small messages of all streams together.
	queuesMessages bool
	loopback       bool // see Loopback

	mu     sync.Mutex
	held   map[*held]struct{} // guarded by mu
	closed bool               // guarded by mu
	user   string             // guarded by mu: the first user that was sent a counted answer

	watches map[*budget.Handoff]struct{} // guarded by mu: its watch streams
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

// Loopback marks the connections of a listener as the node's own. Many clients share them, so Relieve never closes them.
func Loopback(l net.Listener) net.Listener { return loopbackListener{l} }

type loopbackListener struct{ net.Listener }

type loopbackConn struct{ net.Conn }

// Accept implements net.Listener.
func (l loopbackListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return loopbackConn{conn}, nil
}

// Credentials returns the credentials of a grpcserver.Server that knows its connections.
func (u *Tracker) Credentials(c credentials.TransportCredentials) credentials.TransportCredentials {
	return unsentCredentials{TransportCredentials: c, u: u}
}

// GRPCGoCredentials is Credentials for a grpc-go server.
func (u *Tracker) GRPCGoCredentials(c credentials.TransportCredentials) credentials.TransportCredentials {
	return unsentCredentials{TransportCredentials: c, u: u, queuesMessages: true}
}

type unsentCredentials struct {
	credentials.TransportCredentials
	u              *Tracker
	queuesMessages bool
}

// ServerHandshake implements credentials.TransportCredentials.
func (c unsentCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	marked, loopback := raw.(loopbackConn)
	if loopback {
		raw = marked.Conn
	}
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	return &clientConn{Conn: conn, u: c.u, queuesMessages: c.queuesMessages, loopback: loopback}, info, nil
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
		c.restart() // the client had nothing to take until now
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
	if h.tracked {
		h.tracked = false
		c.untrack(h.call.id)
	}
	if len(c.held) == 0 {
		c.u.mu.Lock()
		delete(c.u.conns, c)
		c.u.mu.Unlock()
	}
}

// answers returns the answers that wait.
func (c *clientConn) answers() []*held {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.held))
}

func (c *clientConn) addWatch(watch *budget.Handoff) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watches == nil {
		c.watches = map[*budget.Handoff]struct{}{}
	}
	c.watches[watch] = struct{}{}
}

func (c *clientConn) removeWatch(watch *budget.Handoff) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.watches, watch)
}

func (c *clientConn) watchStreams() []*budget.Handoff {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.watches))
}

// usageOf returns what answers hold.
func usageOf(answers []*held) (used usage) {
	for _, h := range answers {
		h.mu.Lock()
		bytes := h.grant.Bytes() + h.borrowed
		h.mu.Unlock()
		if h.class == budget.Watches {
			used.watches += bytes
		} else {
			used.others += bytes
		}
	}
	return used
}

// identify records the user of a call as that of the connection, unless it has one.
func (c *clientConn) identify(ctx context.Context) {
	c.mu.Lock()
	known := c.user != ""
	c.mu.Unlock()
	if known {
		return
	}
	user := c.u.userOf(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.user = cmp.Or(c.user, user)
}

// owner returns the connection's user, or its host if it has none.
func (c *clientConn) owner() budget.Party {
	c.mu.Lock()
	user := c.user
	c.mu.Unlock()
	if user != "" {
		return budget.Party{User: user}
	}
	host, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	return budget.Party{Host: host}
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
	_, request := c.Conn.(*requestConn)
	return !request
}

// Known makes the connection of a request known that comes through Go's HTTP server. To close it ends the
// request only.
func (u *Tracker) Known(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		request := &requestConn{w: w, r: r}
		defer request.end()
		c := &clientConn{Conn: request, u: u}
		defer c.forget()
		h.ServeHTTP(movingWriter{w, c}, r.WithContext(context.WithValue(r.Context(), connKey{}, c)))
	})
}

type requestConn struct {
	net.Conn // nil
	r        *http.Request

	mu sync.Mutex
	w  http.ResponseWriter // guarded by mu; nil once the handler has returned, when it must not be used
}

func (c *requestConn) RemoteAddr() net.Addr { return requestAddr(c.r.RemoteAddr) }

// LocalAddr returns the local address of the request's connection, or nil if it is unknown.
func (c *requestConn) LocalAddr() net.Addr {
	if p, ok := peer.FromContext(c.r.Context()); ok {
		return p.LocalAddr
	}
	local, _ := c.r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return local
}

// Close makes writes of the answer fail that are under way.
func (c *requestConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.w == nil {
		return nil
	}
	return http.NewResponseController(c.w).SetWriteDeadline(time.Now())
}

func (c *requestConn) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.w = nil
}

type requestAddr string

func (requestAddr) Network() string  { return "tcp" }
func (a requestAddr) String() string { return string(a) }
