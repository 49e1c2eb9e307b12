package connlimit

import (
	"context"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/sniff"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/turns"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/rawio"
	"go.uber.org/zap"
	"google.golang.org/grpc/peer"
)

// The memory of an idle connection: buffers, header tables and goroutines. One of grpcserver measures 18 to 25 KiB, and
// 28 to 36 KiB with TLS. After large requests, crypto/tls keeps 30 KiB more, which the node's reserve has to cover.
const (
	connBytes   = 64 << 10 // served by net/http or grpc-go, or not known yet
	nativeBytes = 24 << 10 // served by package grpcserver
	tlsBytes    = 16 << 10 // added to nativeBytes
)

// conn is the state of a client connection. It poses as the local address, which every transport passes to its calls.
type conn struct {
	net.Addr
	limiter *Limiter
	socket  *sniff.Conn
	memory  *budget.Holding
	settled atomic.Bool // it is admitted, and its user is known

	mu struct {
		sync.Mutex
		user     string
		bytes    int64
		admitted bool
		counted  bool // against the quota of user
		closed   bool
		expiry   *time.Timer // not nil while it is provisional
	}
}

var _ rawio.Wrapper = (*conn)(nil)

// NetConn returns the client's connection.
func (c *conn) NetConn() net.Conn { return c.socket.Conn }

// connOf returns the connection of a call, or nil if that is internal to the node.
func connOf(ctx context.Context) (c *conn) {
	if p, ok := peer.FromContext(ctx); ok {
		c, _ = p.LocalAddr.(*conn)
	} else {
		c, _ = ctx.Value(http.LocalAddrContextKey).(*conn)
	}
	return c
}

// Accept charges a new connection until it is closed. If memory is short, it waits for a provisional slot, and closes the
// connection if it gets none. It must run in the first matcher of a sniff.Mux.
func (l *Limiter) Accept(ctx context.Context, socket *sniff.Conn) {
	c, host := &conn{Addr: socket.LocalAddr(), limiter: l, socket: socket}, turns.Origin(socket.RemoteAddr().String())
	c.mu.bytes, socket.Local = connBytes, c
	socket.OnClose(c.closed)
	c.memory = l.memory.NewHolding(budget.Connections, budget.Party{Host: host}, func(int64) { time.AfterFunc(0, c.evict) })
	if c.claim("") == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*grace)
	defer cancel()
	if l.slots.Wait(ctx, host, "") != nil {
		c.expire()
		return
	}
	l.provisional.Add(1)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.expiry = time.AfterFunc(grace, c.expire)
}

// Sniffed corrects the charge of an accepted connection after its handshake. native says that grpcserver will serve it.
func (l *Limiter) Sniffed(socket *sniff.Conn, native bool) {
	c, bytes, user := socket.Local.(*conn), int64(nativeBytes), ""
	if secure, ok := socket.Conn.(*tlsserve.Conn); ok {
		bytes += tlsBytes
		user = l.guard.User(peer.NewContext(context.Background(), &peer.Peer{AuthInfo: guard.TLSInfo(secure)}))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if native {
		if c.mu.bytes = bytes; c.mu.admitted {
			c.memory.Count(bytes - connBytes)
		}
	}
	if user != "" { // not final: users with tokens may share a certificate
		c.memory.Move(budget.Party{User: user})
	}
}

// claim charges the connection to its first known user, and tries to admit it. user is empty if it is unknown.
func (c *conn) claim(user string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.user == "" && user != "" {
		c.mu.user = user
		c.memory.Move(budget.Party{User: user})
	}
	if user != "" && user == c.mu.user && !c.mu.counted && !c.mu.closed {
		if err := c.limiter.quotas.AdmitConnection(c.mu.user); err != nil {
			return err
		}
		c.mu.counted = true
	}
	if !c.mu.admitted {
		overQuota := c.mu.user != "" && !c.mu.counted // then it must not evict the connection of another user
		if overQuota || c.memory.Take(c.mu.bytes) != nil {
			return errNoConn
		}
		c.mu.admitted = true
		c.releaseSlotLocked()
	}
	c.settled.Store(c.mu.counted)
	return nil
}

func (c *conn) provisional() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.mu.admitted
}

func (c *conn) expire() {
	if c.claim("") != nil {
		c.close("rejected a client connection for lack of memory")
	}
}

func (c *conn) evict() {
	c.close("evicted a connection of the client that has the most, for lack of memory")
}

func (c *conn) close(message string) {
	c.mu.Lock()
	user := c.mu.user
	c.mu.Unlock()
	c.limiter.log.Warn(message, zap.Stringer("remote-addr", c.socket.RemoteAddr()), zap.String("user", user))
	_ = c.socket.Close()
}

func (c *conn) closed() {
	c.memory.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.releaseSlotLocked()
	if c.mu.counted && !c.mu.closed {
		c.limiter.quotas.ReleaseConnection(c.mu.user)
	}
	c.mu.closed = true
}

func (c *conn) releaseSlotLocked() {
	if c.mu.expiry != nil {
		c.mu.expiry.Stop()
		c.mu.expiry = nil
		c.limiter.provisional.Add(-1)
		c.limiter.slots.Done()
	}
}
