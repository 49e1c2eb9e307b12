package grpcnet

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/peer/liveness"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/internal/calls"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

// Transport implements transport.Transport.
type Transport struct {
	// New sets these once.
	cfg      Config
	log      *zap.Logger
	detector *liveness.Detector
	finisher *calls.Finisher
	ctx      context.Context // ends with Close
	cancel   context.CancelFunc

	plainTriesMax int // tests set 0, for streams over gRPC

	// These are set before Start.
	handlers      map[transport.Method]transport.Handler
	raftHandler   transport.RaftHandler
	onIncarnation []func(ids.NodeID, uint64)
	onDown        liveness.Subscribers

	server  *grpc.Server   // set by Start
	metrics *metrics       // set by Start
	wg      sync.WaitGroup // all goroutines except those of the finisher and of gRPC

	mu struct {
		sync.RWMutex
		peers           map[ids.NodeID]*peer
		started, closed bool
	}
}

var _ transport.Transport = (*Transport)(nil)

// New returns a transport, which listens and connects after Start. Close must be called in any case.
func New(cfg Config) (*Transport, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	t := &Transport{
		cfg:         cfg,
		log:         cfg.Logger.Named("transport"),
		finisher:    calls.NewFinisher(),
		handlers:    map[transport.Method]transport.Handler{},
		raftHandler: func(ids.NodeID, []*pontoonpb.RaftMessage) {},

		plainTriesMax: plainTriesMax,
	}
	t.detector = liveness.New(cfg.LivenessTimeout, t.peerChanged)
	t.handlers[transport.MethodPing] = func(_ ids.NodeID, _ []byte, reply func([]byte, error)) {
		reply(nil, nil)
	}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.mu.peers = map[ids.NodeID]*peer{}
	return t, nil
}

// Start serves the listener and starts to send messages. The handlers must be set before.
func (t *Transport) Start() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.started || t.mu.closed {
		return fmt.Errorf("grpcnet: Start called twice or after Close")
	}
	t.mu.started = true
	t.metrics = newMetrics(t)
	if t.cfg.Registerer != nil {
		if err := t.cfg.Registerer.Register(t.metrics); err != nil {
			return fmt.Errorf("grpcnet: %w", err)
		}
	}
	t.server = grpc.NewServer(t.serverOptions()...)
	pontoonpb.RegisterPeerServer(t.server, acceptor{t: t})
	if t.cfg.Services != nil {
		t.cfg.Services(t.server)
	}
	t.wg.Go(func() {
		if err := t.server.Serve(t.cfg.Listener); err != nil && t.ctx.Err() == nil {
			t.log.Error("the peer listener failed; restart this node", zap.Error(err))
		}
	})
	t.wg.Go(t.watchLiveness)
	return nil
}

const (
	// Windows are much larger than a frame, so that one frame never waits for the receiver's reader: 8 MiB
	// per stream. A fixed size also disables gRPC's own measurement.
	streamWindow = 8 << 20
	connWindow   = 16 << 20
	// ioBuffer is gRPC's buffer for reads from and writes to a connection.
	ioBuffer = 128 << 10
)

func (t *Transport) serverOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(newPort(t)),
		grpc.ForceServerCodecV2(codec{}),
		grpc.MaxRecvMsgSize(frameRecvMax),
		grpc.InitialWindowSize(streamWindow), grpc.InitialConnWindowSize(connWindow),
		grpc.ReadBufferSize(ioBuffer), grpc.WriteBufferSize(ioBuffer),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WaitForHandlers(true),
	}
}

// Close ends all streams, fails all calls, closes the listener, and waits for every goroutine of the
// transport. It may be called twice, but not from a handler or a done function.
func (t *Transport) Close() error {
	t.mu.Lock()
	first := !t.mu.closed
	t.mu.closed = true
	server := t.server
	t.mu.Unlock()
	if first {
		t.cancel()
		if server != nil {
			server.Stop()
		}
		_ = t.cfg.Listener.Close() // already closed by the server, if there was one
	}
	t.wg.Wait()
	t.finisher.Close()
	if first && t.cfg.Registerer != nil && t.metrics != nil {
		t.cfg.Registerer.Unregister(t.metrics)
	}
	return nil
}

// Handle implements transport.Transport.
func (t *Transport) Handle(m transport.Method, h transport.Handler) { t.handlers[m] = h }

// HandleRaft implements transport.Transport.
func (t *Transport) HandleRaft(h transport.RaftHandler) { t.raftHandler = h }

// OnIncarnation implements transport.Transport. f is called on a goroutine that reads a stream.
func (t *Transport) OnIncarnation(f func(n ids.NodeID, incarnation uint64)) {
	t.onIncarnation = append(t.onIncarnation, f)
}

// OnDown registers a function that is called when a node becomes silent for the liveness timeout. It must not
// block. Call OnDown before Start.
func (t *Transport) OnDown(f func(n ids.NodeID)) { t.onDown.Add(f) }

// SendRaft implements transport.Transport.
func (t *Transport) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	p := t.destination(to)
	if p == nil {
		return false
	}
	l := p.link(calls.Raft)
	return l != nil && l.sendRaft(msgs)
}

// Go implements transport.Transport.
func (t *Transport) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	if p := t.destination(to); p != nil {
		if p.down() && calls.FailsFast(m) {
			t.finisher.Do(func() { done(nil, calls.ErrDown) })
			return
		}
		if l := p.link(calls.ClassOf(m)); l != nil {
			l.call(ctx, m, payload, done)
			return
		}
	}
	err := fmt.Errorf("%w: no address is known for node %v, it is this node, or the transport is not running", transport.ErrNotSent, to)
	t.finisher.Do(func() { done(nil, err) })
}

// Alive implements transport.Transport.
func (t *Transport) Alive(n ids.NodeID) bool {
	p := t.destination(n)
	if p == nil {
		return false
	}
	p.link(calls.Raft)
	return p.liveness.Alive()
}

// spawn runs f on a goroutine that Close waits for. After Close it does not run f and returns false.
func (t *Transport) spawn(f func()) bool {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.mu.closed {
		return false
	}
	t.wg.Go(f)
	return true
}

// clock returns how many nanoseconds this transport has been running. It never returns 0.
func (t *Transport) clock() int64 { return t.detector.Now().Nanoseconds() }

// Disconnect ends the streams that a node has opened to this one, so it gets no later response to a pending call. New
// streams have to pass Config.CheckPeer.
func (t *Transport) Disconnect(id ids.NodeID) {
	p := t.lookup(id)
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, in := range p.mu.inbound {
		if in != nil {
			in.kill("the node is no longer accepted")
		}
	}
}

// watchLiveness runs the failure detector, sends pings, closes streams that stay silent, and forgets removed nodes.
func (t *Transport) watchLiveness() {
	var measured time.Time
	t.detector.Run(t.ctx.Done(), func(ping bool) {
		now := t.clock()
		measure := time.Since(measured) >= pingEvery
		if measure {
			measured = time.Now()
		}
		for _, p := range t.peers() {
			p.checkStreams(now, ping)
			if measure && p.liveness.Alive() {
				p.measure()
			}
			t.forgetIfRemoved(p)
		}
	})
}

// peerChanged acts on a verdict of the failure detector.
func (t *Transport) peerChanged(n ids.NodeID, down bool) {
	if !down {
		t.log.Info("node is reachable again", zap.Stringer("node", n))
		return
	}
	t.finisher.Do(func() { t.onDown.Notify(n) })
	if p := t.lookup(n); p != nil && p.down() {
		for c := range p.links {
			if l := p.links[c].Load(); l != nil {
				l.table.PeerDown()
			}
		}
	}
	t.log.Warn("node is unreachable", zap.Stringer("node", n))
}

// idlePing returns after how many nanoseconds of silence an idle stream of calls gets a ping. So it ends when
// a firewall has forgotten its connection, and not when the next call needs it.
func (t *Transport) idlePing() int64 {
	return min(10*time.Second, 10*t.cfg.LivenessTimeout).Nanoseconds()
}

// pingEvery is the time between two measurements of the round trip to a node. It is etcd's.
const pingEvery = 4 * time.Second

// Pace implements transport.Transport.
func (t *Transport) Pace() *pace.Meter { return t.cfg.Pace }
