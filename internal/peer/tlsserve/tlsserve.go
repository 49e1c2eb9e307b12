// Package tlsserve serves TLS, and logs rejected connections with the reason. net/http and gRPC either drop these
// errors or print them without limit. Trust reloads CA and CRL files, and enforces them on new and established
// connections.
package tlsserve

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc/credentials"
)

// Refused returns a function that logs a rejected connection, at most ten times a minute. The message begins like
// etcd's. endpoint is "client" or "peer".
func Refused(log *zap.Logger, endpoint string) func(from net.Addr, why error) {
	log = Limited(log)
	return func(from net.Addr, why error) {
		if Abandoned(why) {
			return
		}
		log.Warn("rejected connection on "+endpoint+" endpoint", zap.Stringer("remote-addr", from), zap.Error(why))
	}
}

// Abandoned reports whether a handshake failed only because a TCP probe disconnected, or the node is shutting down.
func Abandoned(why error) bool { return errors.Is(why, io.EOF) || errors.Is(why, net.ErrClosed) }

// ErrProxy is the error for connections that begin with one of ProxyHeaders.
var ErrProxy = errors.New(
	"received a PROXY protocol header, which is not supported: disable it on the load balancer")

// ProxyHeaders are the first bytes of versions 1 and 2 of the PROXY protocol.
var ProxyHeaders = []string{"PROXY", "\r\n\r\n\x00"}

// Limited returns a logger that writes each message at most ten times a minute.
func Limited(log *zap.Logger) *zap.Logger {
	const each, first = time.Minute, 10
	return log.WithOptions(zap.WithCaller(false), zap.AddStacktrace(zapcore.FatalLevel), zap.WrapCore(func(c zapcore.Core) zapcore.Core {
		return zapcore.NewSamplerWithOptions(c, each, first, 0)
	}))
}

// Credentials returns gRPC's TLS credentials for a server. They call refused for every handshake that fails.
func Credentials(c *tls.Config, refused func(from net.Addr, why error)) credentials.TransportCredentials {
	c = c.Clone()
	if !slices.Contains(c.NextProtos, "h2") {
		c.NextProtos = append(slices.Clone(c.NextProtos), "h2")
	}
	return &creds{credentials.NewTLS(serving(c)), refused}
}

// serving returns a listener's copy of c. A configuration for one connection inherits the listener's
// protocols if it has none.
func serving(c *tls.Config) *tls.Config {
	c = c.Clone() // only once: a clone per connection would not share session ticket keys
	ask := c.GetConfigForClient
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if raw, ok := hello.Conn.(*rawConn); ok {
			raw.greeted, raw.offered = true, hello.SupportedProtos
		}
		if ask == nil {
			return nil, nil
		}
		own, err := ask(hello)
		if own != nil && len(own.NextProtos) == 0 {
			own = own.Clone()
			own.NextProtos = c.NextProtos
		}
		return own, err
	}
	return c
}

// Tracked wraps a listener so that a Trust can close its connections. Listen does not need this.
func Tracked(l net.Listener) net.Listener { return tracked{l} }

type tracked struct{ net.Listener }

func (l tracked) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &rawConn{Conn: conn}, nil
}

type creds struct {
	credentials.TransportCredentials
	refused func(net.Addr, error)
}

func (c *creds) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		c.refused(raw.RemoteAddr(), err)
	}
	return conn, info, err
}

func (c *creds) Clone() credentials.TransportCredentials {
	return &creds{c.TransportCredentials.Clone(), c.refused}
}

// listener returns connections that make the TLS handshake in their first Read.
type listener struct {
	net.Listener
	config  *tls.Config
	refused func(net.Addr, error)
}

// Listen serves TLS on a plain listener. Its connections are *Conn; refused is called for every handshake
// that fails.
func Listen(l net.Listener, c *tls.Config, refused func(from net.Addr, why error)) net.Listener {
	return &listener{l, serving(c), refused}
}

func (l *listener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	r := &rawConn{Conn: raw}
	return &Conn{Conn: tls.Server(r, l.config), raw: r, refused: l.refused}, nil
}

// rawConn is the connection below TLS. It records whether the client has begun a handshake, and which
// protocols it has offered.
type rawConn struct {
	net.Conn
	greeted bool
	offered []string

	mu      sync.Mutex
	closed  bool   // guarded by mu
	untrack func() // guarded by mu
}

// NetConn returns the wrapped connection.
func (c *rawConn) NetConn() net.Conn { return c.Conn }

// onClose calls f when the connection is closed, or at once if it already is.
func (c *rawConn) onClose(f func()) {
	c.mu.Lock()
	closed := c.closed
	if before := c.untrack; before != nil {
		c.untrack = func() { before(); f() }
	} else {
		c.untrack = f
	}
	c.mu.Unlock()
	if closed {
		f()
	}
}

func (c *rawConn) Close() error {
	c.mu.Lock()
	untrack := c.untrack
	c.closed, c.untrack = true, nil
	c.mu.Unlock()
	if untrack != nil {
		untrack()
	}
	return c.Conn.Close()
}

// Conn is a connection with TLS.
type Conn struct {
	*tls.Conn
	raw     *rawConn
	shake   sync.Once
	refused func(net.Addr, error)
}

// Read performs the handshake on its first call.
func (c *Conn) Read(b []byte) (int, error) {
	c.shake.Do(func() {
		if err := c.Handshake(); err != nil {
			bad, ok := errors.AsType[tls.RecordHeaderError](err)
			switch {
			case ok && slices.Contains(ProxyHeaders, string(bad.RecordHeader[:])):
				err = ErrProxy
			case errors.Is(err, syscall.ECONNRESET) && !c.raw.greeted:
				err = io.EOF // load balancers end their probes in this way, too
			}
			c.refused(c.RemoteAddr(), err)
		}
	})
	return c.Conn.Read(b)
}

// Offers reports whether the client offered a protocol in ALPN. The result is valid after the first Read.
func (c *Conn) Offers(proto string) bool { return slices.Contains(c.raw.offered, proto) }

// DialCredentials returns gRPC's TLS credentials for a client. prepare, such as Trust.Client, is called for
// each connection.
func DialCredentials(
	c *tls.Config, prepare func(*tls.Config, net.Conn) (net.Conn, *tls.Config),
) credentials.TransportCredentials {
	return dialCreds{credentials.NewTLS(c), c, prepare}
}

type dialCreds struct {
	credentials.TransportCredentials
	config  *tls.Config
	prepare func(*tls.Config, net.Conn) (net.Conn, *tls.Config)
}

func (d dialCreds) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	raw, c := d.prepare(d.config, raw)
	return credentials.NewTLS(c).ClientHandshake(ctx, authority, raw)
}

func (d dialCreds) Clone() credentials.TransportCredentials { return d }
