package grpcnet

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// Config configures a Transport. If a field has a default, 0 means the default.
type Config struct {
	// ClusterID and Self identify this node. DiskID identifies its data directory. Incarnation identifies its
	// process; it is random, and chosen at the start. Every other node that it connects to gets all four.
	ClusterID   uint64
	Self        ids.NodeID
	DiskID      uint64
	Incarnation uint64
	// Version is the version of this node's program, for the logs of other nodes.
	Version string
	// Pace makes busy streams send fewer, larger frames while the node is saturated. It may be nil.
	Pace *pace.Meter

	// Listener accepts connections of other nodes. The transport serves it from Start on, and closes it in
	// Close.
	Listener net.Listener
	// Services, if set, registers further gRPC services on the server of Listener. It is called in Start,
	// before the server runs.
	Services func(grpc.ServiceRegistrar)
	// Resolve returns the host:port at which a node listens now. It is called often, also by the transport's
	// callers, and must not block. The transport does not connect to a node without an address, omits it from the
	// metrics, and forgets it once its streams have ended.
	Resolve func(ids.NodeID) (addr string, ok bool)
	// Fallbacks, if set, returns the addresses to try when a node does not respond at that of Resolve. It must not
	// block.
	Fallbacks func(ids.NodeID) []string
	// Handshake examines the peers that CheckPeer has accepted.
	Handshake transport.Handshake
	// CheckPeer returns an error if a node with this disk id may not connect. The error has the reason and
	// the remedy, for the logs of both nodes. CheckPeer must not block.
	CheckPeer func(node ids.NodeID, disk uint64) error
	// OnRejected is called when another node rejects this one, at most once a minute for the same
	// reason. If the other node's CheckPeer returned a typed reason, err has it too. It must not block.
	OnRejected func(by ids.NodeID, err error)
	// ClusterRemedy ends the error about a peer of another cluster, and AddressSetting names what to correct if an
	// address leads to the wrong node. The defaults name the flags of the Pontoon server.
	ClusterRemedy, AddressSetting string
	// ServerTLS makes Listener serve TLS, and needs ClientTLS. ClientTLS is for connections to nodes with
	// TLS.
	ServerTLS, ClientTLS *tls.Config
	// PrepareDial, if set, is called with ClientTLS before the handshake of each outgoing connection, and
	// returns the connection and the configuration to use. It lets CAs and revocations change at run time.
	PrepareDial func(*tls.Config, net.Conn) (net.Conn, *tls.Config)
	// OnHandshakeError, if set, is called when the TLS handshake of an incoming connection fails. It must not
	// block.
	OnHandshakeError func(from net.Addr, err error)
	// Secure reports whether the address of a node is one with TLS. Without it, all nodes are like this one.
	// It must not block.
	Secure func(ids.NodeID) bool

	// LivenessTimeout is the silence after which a node counts as dead and streams to it are closed. It is an
	// election timeout (default 1 s).
	LivenessTimeout time.Duration
	// DialTimeout bounds one attempt to connect, handshake included (default 2 s).
	DialTimeout time.Duration
	// BackoffMin and BackoffMax bound the pause between attempts, which doubles and has jitter (default 100
	// ms and 1 s). RefusedBackoff is the pause after a refusal, which only an operator can resolve (default 5
	// s).
	BackoffMin, BackoffMax, RefusedBackoff time.Duration

	// RaftQueueMessages and RaftQueueBytes bound the Raft messages that wait for one node (default 8192 and
	// 64 MiB).
	//
	// CallQueueMessages and CallQueueBytes bound the calls that wait to be sent, per node and class (default
	// 16384 and 64 MiB). CallsInFlight bounds those that wait for their answers (default 32768).
	//
	// ReplyQueueBytes bounds the answers that wait to be sent to one node (default 256 MiB). Beyond it, the
	// stream is closed.
	RaftQueueMessages, RaftQueueBytes int
	CallQueueMessages, CallQueueBytes int
	CallsInFlight                     int
	ReplyQueueBytes                   int
	// Memory counts large answers until they are sent, so that reads for other nodes wait for the network; nil:
	// they are not counted.
	Memory *budget.Broker

	Logger     *zap.Logger           // default: none
	Registerer prometheus.Registerer // default: no metrics
}

// check sets the defaults and returns an error if something is missing.
func (c *Config) check() error {
	switch {
	case c.Self == 0:
		return errors.New("grpcnet: Config.Self is not set")
	case c.Listener == nil:
		return errors.New("grpcnet: Config.Listener is not set")
	case c.Resolve == nil:
		return errors.New("grpcnet: Config.Resolve is not set")
	case c.Handshake == nil || c.CheckPeer == nil || c.OnRejected == nil:
		return errors.New("grpcnet: Config needs Handshake, CheckPeer and OnRejected")
	case c.ServerTLS != nil && c.ClientTLS == nil:
		return errors.New("grpcnet: Config.ServerTLS needs Config.ClientTLS")
	}
	if c.PrepareDial == nil {
		c.PrepareDial = func(base *tls.Config, conn net.Conn) (net.Conn, *tls.Config) { return conn, base }
	}
	c.ClusterRemedy = cmp.Or(c.ClusterRemedy, "if they belong together, clear the data directory of the new one, and start it "+
		"with the same --initial-cluster, --initial-cluster-token, --initial-splits and --replicas, and the same --import or "+
		"--initial-root-password-file if the cluster began with one, "+
		"or with --join if it was added later; else correct the peer address that leads from one to the other")
	c.AddressSetting = cmp.Or(c.AddressSetting, "--initial-advertise-peer-urls")
	c.LivenessTimeout = cmp.Or(max(c.LivenessTimeout, 0), time.Second)
	c.DialTimeout = cmp.Or(max(c.DialTimeout, 0), 2*time.Second)
	c.BackoffMin = cmp.Or(max(c.BackoffMin, 0), 100*time.Millisecond)
	c.BackoffMax = cmp.Or(max(c.BackoffMax, 0), time.Second)
	c.RefusedBackoff = cmp.Or(max(c.RefusedBackoff, 0), 5*time.Second)
	c.RaftQueueMessages = cmp.Or(max(c.RaftQueueMessages, 0), 8192)
	c.RaftQueueBytes = cmp.Or(max(c.RaftQueueBytes, 0), 64<<20)
	c.CallQueueMessages = cmp.Or(max(c.CallQueueMessages, 0), 16384)
	c.CallQueueBytes = cmp.Or(max(c.CallQueueBytes, 0), 64<<20)
	c.CallsInFlight = cmp.Or(max(c.CallsInFlight, 0), 32768)
	c.ReplyQueueBytes = cmp.Or(max(c.ReplyQueueBytes, 0), 256<<20)
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	return nil
}
