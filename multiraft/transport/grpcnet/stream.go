package grpcnet

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/sys/rawio"
	"github.com/pontoon-kv/pontoon/multiraft/transport/framenet"
	"go.uber.org/zap"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// frames is one end of a stream: a plain connection, or one of gRPC. Links and accepted streams are the same
// over both. One goroutine may send while another one receives.
type frames interface {
	// send sends a frame, which must not be used afterwards.
	send(outFrame) error
	receive(*inFrame) error
}

// grpcFrames is either end of a gRPC stream.
type grpcFrames struct {
	stream interface {
		SendMsg(m any) error
		RecvMsg(m any) error
	}
}

func (s grpcFrames) send(f outFrame) error {
	defer f.free() // gRPC has a copy
	return s.stream.SendMsg(f)
}

func (s grpcFrames) receive(f *inFrame) error { return s.stream.RecvMsg(f) }

// plainFrames is either end of a connection without gRPC.
type plainFrames struct {
	conn *framenet.Conn
	met  atomic.Bool // the other side's first frame has come
}

func newPlainFrames(conn net.Conn) *plainFrames { return &plainFrames{conn: framenet.New(conn)} }

func (s *plainFrames) send(f outFrame) error {
	defer f.free()
	return s.conn.Send(*f.buf)
}

// helloMax bounds the first frame. Any program that reaches the port may send one.
const helloMax = 64 << 10

func (s *plainFrames) receive(f *inFrame) error {
	limit := frameRecvMax
	met := s.met.Load()
	if !met {
		limit = helloMax
	}
	b, err := s.conn.Receive(limit)
	if err != nil {
		return err
	}
	if !met {
		s.met.Store(true)
	}
	if err := f.decode(b); err != nil {
		return fmt.Errorf("malformed frame: %w", err)
	}
	return nil
}

// dialPlain connects without gRPC.
func (l *link) dialPlain(s *stream, addr string) error {
	raw, err := l.dial(s.ctx, addr)
	if err != nil {
		return err
	}
	raw = rawio.Wrap(raw)
	c := l.clientTLS()
	if c != nil {
		raw, c = l.p.t.cfg.PrepareDial(c, raw)
	}
	l.plainTries++ // until a hello comes
	s.conn, s.plain = raw, true
	context.AfterFunc(s.ctx, func() { _ = raw.Close() }) // ends a Write or Read that waits
	conn := raw
	if c != nil {
		secure := tls.Client(raw, plainTLS(c, addr))
		if err := secure.HandshakeContext(s.ctx); err != nil {
			return err
		}
		if secure.ConnectionState().NegotiatedProtocol != framenet.Protocol {
			return errors.New("the peer does not support plain frames")
		}
		conn = secure
	}
	s.frames = newPlainFrames(conn)
	return nil
}

// plainTLS returns the configuration for plain frames. It differs from gRPC's only in the protocol's name.
func plainTLS(c *tls.Config, addr string) *tls.Config {
	c = c.Clone()
	c.NextProtos = []string{framenet.Protocol}
	if host, _, err := net.SplitHostPort(addr); err == nil {
		c.ServerName = host // as gRPC does
	}
	return c
}

// port is the credentials of the gRPC server. It takes the connections with plain frames away from gRPC,
// after the same TLS handshake.
type port struct {
	credentials.TransportCredentials
	t   *Transport
	log *zap.Logger
}

// newPort returns credentials with the transport's TLS configuration, or without TLS.
func newPort(t *Transport) credentials.TransportCredentials {
	log := tlsserve.Limited(t.log) // any program that reaches the port can cause errors
	if t.cfg.ServerTLS == nil {
		return &port{insecure.NewCredentials(), t, log}
	}
	c := t.cfg.ServerTLS.Clone()
	c.NextProtos = append([]string{framenet.Protocol}, c.NextProtos...)
	logRefused := tlsserve.Refused(t.log, "peer")
	return &port{tlsserve.Credentials(c, func(from net.Addr, err error) {
		logRefused(from, err)
		if t.cfg.OnHandshakeError != nil {
			t.cfg.OnHandshakeError(from, err)
		}
	}), t, log}
}

// Clone implements credentials.TransportCredentials.
func (p *port) Clone() credentials.TransportCredentials {
	return &port{p.TransportCredentials.Clone(), p.t, p.log}
}

// greetingTimeout is how long an accepted connection has for its handshake, and again for its hello. The port has
// a limited number of connections, which silent ones would use up. etcd waits as long.
const greetingTimeout = 5 * time.Second

// patience is greetingTimeout, unless peers are allowed more time to connect.
func (p *port) patience() time.Duration { return max(greetingTimeout, p.t.cfg.DialTimeout) }

// ServerHandshake implements credentials.TransportCredentials.
func (p *port) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	// The transport's Close waits for this handshake.
	stop := context.AfterFunc(p.t.ctx, func() { _ = raw.Close() })
	defer stop()
	_ = raw.SetDeadline(time.Now().Add(p.patience())) // gRPC clears it after the HTTP/2 preface, or ErrConnDispatched
	conn, info, err := p.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return conn, info, err
	}
	plain := false
	if secure, ok := info.(credentials.TLSInfo); ok {
		plain = secure.State.NegotiatedProtocol == framenet.Protocol
	} else if conn, plain, err = framenet.Offered(conn); err != nil {
		return nil, nil, err
	}
	if !plain {
		return conn, info, nil
	}
	if !p.t.spawn(func() { p.serve(raw, conn) }) {
		_ = raw.Close()
	}
	return nil, nil, credentials.ErrConnDispatched
}

// serve serves an accepted connection with plain frames.
func (p *port) serve(raw, conn net.Conn) {
	s := newPlainFrames(conn)
	defer time.AfterFunc(p.patience(), func() {
		if !s.met.Load() {
			_ = raw.Close()
		}
	}).Stop()
	err := p.t.accept(p.t.ctx, s, true)
	_ = raw.Close() // also ends the reader and the sender
	if p.t.ctx.Err() == nil && !errors.Is(err, framenet.ErrClosed) {
		p.log.Info("closed a peer connection",
			zap.Stringer("remote-addr", raw.RemoteAddr()), zap.Error(err))
	}
}
