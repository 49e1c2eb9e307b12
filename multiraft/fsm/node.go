package fsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines/logqueue"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/gate"
	"github.com/pontoon-kv/pontoon/multiraft/transport/grpcnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Node hosts the replicas in one data directory. It is safe for concurrent use.
type Node struct {
	cfg      Config
	ctx      context.Context
	cancel   context.CancelCauseFunc
	engine   *storage.Engine
	net      network
	host     *multiraft.Host
	tasks    *tasks.Group // whatever uses the engine outside the host
	replicas sync.Map     // GroupID to *replica; an entry owns the group's data, from creation to erasure
	closed   sync.Once

	connected        chan struct{} // closed once the network has started
	probes           *tasks.Group  // those being served
	changing         sync.Map      // GroupID to a channel; see exclusively
	notifying        sync.Map      // the fenceNotice keys in flight
	wiped            sync.Map      // the ids.NodeID keys that last connected with another directory
	bootstrapRecords table[bootstrapRecord]
	fences           table[fence]
}

type network = gate.Network

// Open starts a node, and restores the state machines of its replicas. A replica that fails to restore is logged and
// stopped, and the others run.
func Open(cfg Config) (*Node, error) {
	if cfg.Listener == nil {
		return nil, errors.New("fsm: invalid Config: Listener is required")
	}
	n, err := open(cfg, nil, func(c grpcnet.Config) (network, error) { return grpcnet.New(c) })
	if err != nil {
		_ = cfg.Listener.Close()
	}
	return n, err
}

func open(cfg Config, fs vfs.FS, connect func(grpcnet.Config) (network, error)) (*Node, error) {
	cfg.ElectionTimeout = cmp.Or(cfg.ElectionTimeout, time.Second)
	switch {
	case cfg.ID == 0 || cfg.Dir == "" || cfg.Resolve == nil || cfg.NewStateMachine == nil:
		return nil, errors.New("fsm: invalid Config: ID, Dir, Resolve and NewStateMachine are required")
	case (cfg.ServerTLS == nil) != (cfg.ClientTLS == nil):
		return nil, errors.New("fsm: invalid Config: expected both ServerTLS and ClientTLS, or neither")
	case cfg.ElectionTimeout < 10*time.Millisecond:
		return nil, fmt.Errorf("fsm: invalid ElectionTimeout %v: expected at least 10ms", cfg.ElectionTimeout)
	case cfg.Logger == nil:
		encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
		cfg.Logger = zap.New(zapcore.NewCore(encoder, logqueue.NewOutput(os.Stderr, encoder), zap.WarnLevel))
	}
	n := &Node{cfg: cfg, tasks: tasks.New(0), probes: tasks.New(probesMax), connected: make(chan struct{})}
	n.ctx, n.cancel = context.WithCancelCause(context.Background())
	var err error
	// State machines serve the reads, so a small cache is enough.
	n.engine, err = storage.Open(storage.Config{Dir: cfg.Dir, FS: fs, CacheBytes: 32 << 20, OnFatal: n.fail, Logger: cfg.Logger})
	if err != nil {
		return nil, fmt.Errorf("fsm: %w", err)
	}
	if err := n.start(connect); err != nil {
		return nil, errors.Join(fmt.Errorf("fsm: failed to open %s: %w", cfg.Dir, err), n.Close())
	}
	return n, nil
}

func (n *Node) start(connect func(grpcnet.Config) (network, error)) error {
	c := &n.cfg
	guard, disk, err := n.openGuard()
	if err != nil {
		return err
	}
	direct, err := connect(grpcnet.Config{
		ClusterID: c.ClusterID, Self: ids.NodeID(c.ID), DiskID: disk, Incarnation: rand.Uint64(), CheckPeer: n.checkPeer,
		Handshake: guard, OnRejected: func(by ids.NodeID, err error) { refuseIfWiped(guard, by, err) },
		Listener: c.Listener, ServerTLS: c.ServerTLS, ClientTLS: c.ClientTLS, LivenessTimeout: c.ElectionTimeout, Logger: c.Logger,
		ClusterRemedy: "correct Config.ClusterID, or the address that Config.Resolve returns", AddressSetting: "address in Config.Resolve",
		Resolve: func(id ids.NodeID) (string, bool) { addr := c.Resolve(NodeID(id)); return addr, addr != "" },
	})
	if err != nil {
		return err
	}
	net := gate.Wrap(direct, guard)
	n.net = net
	n.host, err = multiraft.New(multiraft.Config{
		Node: ids.NodeID(c.ID), Engine: n.engine, Transport: stamper{net, n}, Logger: c.Logger, OnStuck: n.fail,
		HeartbeatInterval: c.ElectionTimeout / 10, ElectionTimeout: c.ElectionTimeout,
		AcceptSnapshot: n.acceptSnapshot, OnRemoved: n.removed, Unready: n.unready,
	})
	if err != nil {
		return err
	}
	net.HandleRaft(n.handleRaft)
	net.Handle(transport.MethodSnapshot, n.handleSnapshot)
	net.Handle(transport.MethodNode, n.handleProbe)
	net.OnIncarnation(func(peer ids.NodeID, _ uint64) { n.host.WakeNode(peer); n.announceFences(NodeID(peer)) })
	if err := n.loadReplicas(); err != nil {
		return err
	}
	if err := n.startNetwork(guard); err != nil {
		return err
	}
	close(n.connected)
	return n.host.Start()
}

func (n *Node) fail(err error) {
	n.cancel(fmt.Errorf("%w: %w", ErrClosed, err))
	if n.cfg.OnFatal != nil {
		n.cfg.OnFatal(err)
	}
}

// Close fails the requests in flight, stops the node and closes its state machines. Further calls do nothing.
func (n *Node) Close() (err error) {
	n.closed.Do(func() {
		n.cancel(ErrClosed)
		if n.net != nil {
			err = n.net.Close()
		}
		if n.host != nil {
			err = errors.Join(err, n.host.Close())
		}
		n.probes.Close()
		n.tasks.Close()
		for _, r := range n.replicas.Range {
			err = errors.Join(err, r.(*replica).close())
		}
		err = errors.Join(err, n.engine.Close())
	})
	return err
}
