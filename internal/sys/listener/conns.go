// Package listener has the wrappers around a node's listeners: a limit on connections, and several listeners as one.
package listener

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/fdlimit"
	"github.com/pontoon-kv/pontoon/internal/sys/rawio"
	"go.uber.org/zap"
)

// MonitorConns are additional connections for the URLs that only serve monitoring. A node without free
// client connections must still be able to report that.
const MonitorConns = 16

// ConnLimits returns how many connections clients and other nodes may have in this process.
func ConnLimits() (clients, peers int64) {
	s := fdlimit.Get()
	return s.Clients, s.Peers
}

// Limit counts the connections of several listeners together.
type Limit struct {
	// Rejections notes the connections that were closed at once.
	Rejections problem.Recurring

	max  int64
	open atomic.Int64
	log  *zap.Logger
}

// NewLimit returns a limit of n connections.
func NewLimit(n int64, log *zap.Logger) *Limit {
	return &Limit{max: n, log: tlsserve.Limited(log)}
}

// On returns a listener that closes new connections above the limit at once, so that clients try another
// node. The returned listener may exceed the limit by extra connections.
func (c *Limit) On(l net.Listener, extra int64) net.Listener {
	return &limitedListener{Listener: l, limit: c, max: c.max + extra}
}

type limitedListener struct {
	net.Listener
	limit *Limit
	max   int64
}

func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if l.limit.open.Add(1) <= l.max {
			return &countedConn{Conn: rawio.Wrap(conn), limit: l.limit}, nil
		}
		l.limit.open.Add(-1)
		l.limit.Rejections.Note(fmt.Errorf("all %d are in use", l.limit.max))
		l.limit.log.Warn("too many connections; closed a new one: raise the open file limit (ulimit -n, LimitNOFILE), or find the client that leaks connections",
			zap.Stringer("address", l.Addr()), zap.Stringer("remote-addr", conn.RemoteAddr()), zap.Int64("limit", l.max))
		_ = conn.Close()
	}
}

type countedConn struct {
	net.Conn
	limit  *Limit
	closed sync.Once
}

var _ rawio.Wrapper = (*countedConn)(nil)

// NetConn returns the wrapped connection.
func (c *countedConn) NetConn() net.Conn { return c.Conn }

func (c *countedConn) Close() error {
	err := c.Conn.Close()
	c.closed.Do(func() { c.limit.open.Add(-1) })
	return err
}
