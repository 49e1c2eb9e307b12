package grpcnet

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

var (
	errRestarted   = errors.New("the node was restarted")
	errDialTimeout = errors.New("timed out while connecting")
	// errUnchecked is normal after a fast restart, so it is neither logged nor followed by a long pause.
	errUnchecked = errors.New("the peer is still connected to another process of this node")
)

// refusal is a reason for a refused connection that only an operator can resolve.
type refusal struct{ reason string }

func (r *refusal) Error() string { return "refused: " + r.reason }

func isRefusal(err error) bool {
	var r *refusal
	return errors.As(err, &r)
}

// plainTriesMax is how many attempts with plain frames may end without an answer before the link stays with
// gRPC. Between two of them, gRPC must have connected.
const plainTriesMax = 3

// connect tries the node's addresses in turn, starting with the one that worked last. It returns the first error.
func (l *link) connect() (_ *stream, first error) {
	cfg := &l.p.t.cfg
	primary, ok := cfg.Resolve(l.p.id)
	if !ok {
		return nil, fmt.Errorf("no address is known for node %v", l.p.id)
	}
	addrs := []string{primary}
	if cfg.Fallbacks != nil {
		addrs = append(addrs, cfg.Fallbacks(l.p.id)...)
	}
	start := max(slices.Index(addrs, l.lastAddr), 0)
	for _, addr := range slices.Concat(addrs[start:], addrs[:start]) {
		s, err := l.connectTo(addr)
		if err == nil || errors.Is(err, errUnchecked) {
			l.lastAddr = addr
			return s, err
		}
		first = cmp.Or(first, err)
	}
	l.asThis = !l.asThis
	return nil, first
}

// connectTo dials an address and exchanges hellos. It prefers plain frames. Once those have failed, gRPC
// shows whether the node is reachable at all, for example through a proxy that passes only HTTP/2.
func (l *link) connectTo(addr string) (*stream, error) {
	l.stats.dials.Add(1)
	// The name in a certificate comes from host:port, which a socket file does not have. gRPC can be told a
	// name.
	named := l.clientTLS() == nil || !strings.HasPrefix(addr, socketPrefix)
	dial := l.dialGRPC
	mayTryPlain := l.plainTries < l.p.t.plainTriesMax
	if named && mayTryPlain && l.plainTries == 0 {
		dial = l.dialPlain
	}
	s, err := l.open(addr, dial)
	if err == nil && !s.plain && named {
		if mayTryPlain {
			l.closeStream(s) // it has carried nothing but hellos
			s, err = l.open(addr, l.dialPlain)
		} else {
			l.p.t.log.Warn("plain frames do not reach a node; falling back to gRPC, which uses more CPU: "+
				"configure proxies between nodes for TCP passthrough", zap.Stringer("node", l.p.id))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("failed to connect to %s: %w", addr, err)
	}
	return s, nil
}

// clientTLS returns the configuration for the next connection, or nil for one without TLS. Nodes get TLS
// one after the other, so the address of the other node counts. But the address that is known may be from
// before a restart of the whole cluster. So every other attempt is as this node's own listener.
func (l *link) clientTLS() *tls.Config {
	c := &l.p.t.cfg
	secure := c.ServerTLS != nil
	if c.Secure != nil && !l.asThis {
		secure = c.Secure(l.p.id)
	}
	if !secure {
		return nil
	}
	return c.ClientTLS
}

// open makes a connection of its own and exchanges hellos over it.
func (l *link) open(addr string, dial func(*stream, string) error) (*stream, error) {
	t := l.p.t
	ctx, cancel := context.WithCancelCause(l.p.ctx)
	timer := time.AfterFunc(t.cfg.DialTimeout, func() { cancel(errDialTimeout) })
	s := &stream{ctx: ctx, cancel: cancel}
	err := dial(s, addr)
	if err == nil {
		err = l.shakeHands(s, addr)
	}
	if !timer.Stop() && err == nil {
		err = errDialTimeout
	}
	if err == nil {
		l.heard.Store(t.clock())
		l.pinged.Store(0)
		return s, nil
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	l.closeStream(s)
	return nil, err
}

// dialGRPC connects with gRPC. The connection is not shared: gRPC's reconnecting has its own pauses, and
// would keep a wrong address.
func (l *link) dialGRPC(s *stream, addr string) error {
	opts := l.dialOptions()
	if strings.HasPrefix(addr, socketPrefix) {
		opts = append(opts, grpc.WithAuthority(socketName))
	}
	conn, err := grpc.NewClient("passthrough:///"+addr, opts...)
	if err != nil {
		return err
	}
	s.conn = conn
	gs, err := conn.NewStream(s.ctx, &pontoonpb.Peer_ServiceDesc.Streams[0],
		pontoonpb.Peer_Connect_FullMethodName)
	s.frames = grpcFrames{gs}
	return err
}

// socketPrefix begins an address that is a socket file. With TLS, such a node has the name of its machine for
// itself, as in gRPC.
const socketPrefix, socketName = "unix:", "localhost"

func (l *link) dialOptions() []grpc.DialOption {
	creds := insecure.NewCredentials()
	if c := l.clientTLS(); c != nil {
		creds = tlsserve.DialCredentials(c, l.p.t.cfg.PrepareDial)
	}
	return []grpc.DialOption{
		grpc.WithTransportCredentials(creds),
		grpc.WithNoProxy(), // the environment's web proxy is not for nodes of a cluster
		grpc.WithDisableRetry(),
		grpc.WithDisableServiceConfig(),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(codec{}), grpc.MaxCallRecvMsgSize(frameRecvMax)),
		grpc.WithInitialWindowSize(streamWindow), grpc.WithInitialConnWindowSize(connWindow),
		grpc.WithReadBufferSize(ioBuffer), grpc.WithWriteBufferSize(ioBuffer),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithIdleTimeout(0),
		grpc.WithContextDialer(l.dial),
	}
}

// dial notices if no process listens at the address. Then the node's process is gone.
func (l *link) dial(ctx context.Context, addr string) (net.Conn, error) {
	var d net.Dialer
	network := "tcp"
	if file, ok := strings.CutPrefix(addr, socketPrefix); ok {
		network, addr = "unix", file
	}
	conn, err := d.DialContext(ctx, network, addr)
	if errors.Is(err, syscall.ECONNREFUSED) {
		l.p.refused()
	}
	return conn, err
}

// shakeHands exchanges hellos. No call may be sent before the other hello has arrived. Until then, gRPC may
// repeat sent messages on another connection by itself.
func (l *link) shakeHands(s *stream, addr string) error {
	t := l.p.t
	if err := sendHello(s, t.hello(l.p.id, l.class, nil)); err != nil {
		return err
	}
	var f inFrame
	if err := s.receive(&f); err != nil {
		return err
	}
	h := f.hello
	if h == nil {
		return errors.New("the response does not begin with a hello")
	}
	if s.plain {
		l.plainTries = 0
	}
	err := t.judge(h, l.p.id, addr) // also after a refusal: the greeting may show that this node's disk is at fault
	if rejection.Is(err, rejection.Unchecked) && (h.GetRefused() == "" || h.GetRejection().GetReason() == rejection.Unchecked) {
		return errors.New(err.Error()) // not a refusal: another address, or the next attempt, may succeed
	}
	if h.GetRejection().GetReason() == rejection.Unchecked {
		return errUnchecked
	}
	if h.GetRefused() != "" {
		l.p.refusedUs(h)
		return &refusal{fmt.Sprintf("node %v: %s", l.p.id, h.GetRefused())}
	}
	if err != nil {
		reason := err.Error()
		l.p.logRefusal("rejected a connection from a peer", reason)
		_ = sendHello(s, t.hello(l.p.id, l.class, err)) // the stream ends either way
		_ = s.receive(&f)                               // until it has read this and closed, or time is up
		return &refusal{reason}
	}
	s.incarnation = h.GetIncarnation()
	l.p.noteHeard()
	l.p.noteIncarnation(h.GetIncarnation())
	return nil
}

func (l *link) closeStream(s *stream) {
	s.cancel(errors.New("closed"))
	if s.conn != nil {
		_ = s.conn.Close() // fails only if it is already closed
	}
}

func sendHello(s frames, h *pontoonpb.Hello) error {
	f, err := helloFrame(h)
	if err != nil {
		return err
	}
	return s.send(f)
}

// hello returns this node's hello. If rejected is not nil, the hello rejects the stream.
func (t *Transport) hello(to ids.NodeID, c calls.Class, rejected error) *pontoonpb.Hello {
	h := &pontoonpb.Hello{
		ClusterId:   t.cfg.ClusterID,
		NodeId:      uint64(t.cfg.Self),
		ToNodeId:    uint64(to),
		DiskId:      t.cfg.DiskID,
		Incarnation: t.cfg.Incarnation,
		Class:       uint32(c),
		Version:     t.cfg.Version,
		PlainFrames: true, // or 0.3.0 would report this node as the one that is too old
		Protocol:    protocol,
		Greeting:    t.cfg.Handshake.Greeting(to),
	}
	if rejected != nil {
		h.Refused, h.Rejection = rejected.Error(), rejection.Of(rejected)
	}
	return h
}

// judge returns why the sender of a hello is refused, and what to do about it. nil accepts it.
// want is the node that was dialed at addr, or 0 if the other node has dialed.
func (t *Transport) judge(h *pontoonpb.Hello, want ids.NodeID, addr string) error {
	from, to := ids.NodeID(h.GetNodeId()), ids.NodeID(h.GetToNodeId())
	switch {
	case h.GetClusterId() != t.cfg.ClusterID:
		return rejection.Errorf(rejection.OtherCluster, "node %v is of cluster %x and node %v of cluster %x; %s",
			from, h.GetClusterId(), t.cfg.Self, t.cfg.ClusterID, t.cfg.ClusterRemedy)
	case from == 0 || from == t.cfg.Self || (want != 0 && from != want):
		return rejection.Errorf(rejection.Other,
			"the address of node %v leads to node %v; correct its %s", want, from, t.cfg.AddressSetting)
	case to != t.cfg.Self:
		return rejection.Errorf(rejection.Other,
			"node %v dialed node %v but reached node %v; correct the %s of node %v", from, to, t.cfg.Self, t.cfg.AddressSetting, to)
	}
	if err := t.cfg.CheckPeer(from, h.GetDiskId()); err != nil {
		return err
	}
	if err := t.checkRelease(h); err != nil {
		return err
	}
	if want != 0 {
		return t.cfg.Handshake.CheckDialed(from, h.GetGreeting(), addr)
	}
	return t.cfg.Handshake.Check(from, h.GetGreeting(), false)
}
