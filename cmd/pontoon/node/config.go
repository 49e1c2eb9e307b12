package node

import (
	"context"
	"io"
	"net"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/loglines"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	tlsinfo "go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"
)

// The values of Config.InitialClusterState.
const (
	ClusterNew      = "new"
	ClusterExisting = "existing"
)

// SequencerProof says how the sequencer proves, before it answers, that no other sequencer serves.
type SequencerProof string

// ProofQuorum asks a majority of the placement group for every batch of answers, and trusts no clock.
// ProofLease uses a time lease, which trusts the rates of clocks to 5 %. A hypervisor that pauses or moves a
// machine can break that assumption; reads may be stale then.
const (
	ProofQuorum SequencerProof = "quorum"
	ProofLease  SequencerProof = "lease"
)

// The values of Config.ClientTransport: gRPC's own server, and the default, which needs less CPU.
const (
	TransportGRPCGo  = "grpc-go"
	TransportPontoon = "pontoon"
)

// LeaderPolicy says where range leaders should be.
type LeaderPolicy string

// LeadersGathered puts leaders on the sequencer's node, where it has replicas. An exchange for revisions is
// then a function call. LeadersSpread distributes leaders evenly over the nodes. LeadersAuto does the first
// while that node carries the load easily, and the second while it does not.
const (
	LeadersGathered LeaderPolicy = "gathered"
	LeadersSpread   LeaderPolicy = "spread"
	LeadersAuto     LeaderPolicy = "auto"
)

// Config has all settings of a Node. Default returns the default values, and Validate checks the whole. New
// copies it.
type Config struct {
	// Name is this member's name in InitialCluster. DataDir holds all data of the node.
	Name    string
	DataDir string
	// EtcdWALDir is etcd's --wal-dir. If DataDir has the data of an etcd member, New migrates it.
	EtcdWALDir string
	// ForceNewCluster drops all other members. For Pontoon's own data, it needs Injected.Salvage.
	ForceNewCluster bool
	// AllowExcludedReplicas lets the node import keys even if a restored placement rule excludes it.
	AllowExcludedReplicas bool
	// MovedFrom is the peer URL that this node had before AdvertisePeerURLs changed. It admits the new address
	// without the placement quorum, for a cluster that moves as a whole. It has no effect once the move is complete.
	MovedFrom string
	// OwnerSocket says when the node creates OwnerSocketName. Empty means OwnerSocketAlways.
	OwnerSocket string
	// WaitWhenFenced makes a node that is rejected as removed when it starts wait for as long as its other peers
	// could form a quorum with it. Otherwise it ends with ErrFenced after a few election timeouts.
	WaitWhenFenced bool

	// ListenClientURLs, ListenHTTPURLs, ListenPeerURLs and ListenMetricsURLs are the addresses on which the
	// node listens. If the corresponding …Listeners below are given, they are used instead. The client URLs
	// also serve everything that the HTTP and the metrics URLs serve.
	ListenClientURLs  []url.URL
	ListenHTTPURLs    []url.URL
	ListenPeerURLs    []url.URL
	ListenMetricsURLs []url.URL
	// AdvertiseClientURLs and AdvertisePeerURLs are the addresses at which clients and other nodes reach this
	// node.
	AdvertiseClientURLs []url.URL
	AdvertisePeerURLs   []url.URL

	Bootstrapping
	Limits
	GRPC
	TLS
	Auth
	Engine

	// HeartbeatInterval is the tick of Raft groups. ElectionTimeout is the silence after which a leader
	// counts as dead.
	HeartbeatInterval time.Duration
	ElectionTimeout   time.Duration
	SequencerProof    SequencerProof
	LeaderPolicy      LeaderPolicy
	// Balance has the placement settings that apply where an operator has set none. Labels say where the node
	// is, as region, zone, rack and host.
	Balance balancer.Settings
	Labels  map[string]string

	// WatchProgressInterval is the time between progress notifications to watchers that ask for them.
	WatchProgressInterval time.Duration
	// WatchBufferBytes bounds the events that wait to be sent to watchers. A watcher that reads too slowly
	// continues from storage.
	WatchBufferBytes int64

	// ExtensiveMetrics adds etcd's histogram of the duration of all calls.
	ExtensiveMetrics bool
	// SlowRequest is the duration above which a unary request is logged.
	SlowRequest time.Duration
	// LeaseCheckpointInterval is how often the remaining TTL of a lease that is not renewed is persisted, so that
	// an election does not restart it. 0 disables checkpoints. etcd uses five minutes.
	LeaseCheckpointInterval time.Duration
	// Tracing sends traces of requests to a collector.
	Tracing Tracing
	// Audit says which calls of clients are recorded in the data directory.
	Audit audit.Level
	// AuditReads are the key prefixes whose reads are recorded too.
	AuditReads []string
	// AuditCopy gets a copy of every audit record, unless it is nil.
	AuditCopy io.Writer
	// ClientTransport says which server speaks gRPC with clients.
	ClientTransport string
	// Gateway also serves the API as JSON on the client port.
	Gateway bool
	// Console serves the web console on the client port. It needs the gateway.
	Console bool
	// Origins are the web sites whose pages may use the JSON API from a browser; "*" allows all. Pages of
	// other sites can change nothing.
	Origins []string
	// Hosts are the host names that HTTP requests without TLS may use for this node. If it is empty, any name
	// is accepted.
	Hosts []string
	// Pprof serves /debug/pprof/ on the client port.
	Pprof bool

	Injected
}

// Bootstrapping describes a new cluster. All its nodes must be started with the same values. A node that has
// data ignores them, except in judging the nodes that join.
type Bootstrapping struct {
	InitialCluster      []Member
	InitialClusterState string // ClusterNew or ClusterExisting
	// InitialClusterToken also tells the nodes that may join from those of other clusters.
	InitialClusterToken string
	// JoinWithoutToken admits nodes that have no token, even if clients must authenticate. It is for development
	// clusters, which only this machine can reach.
	JoinWithoutToken bool
	// DiscoverySRV is a domain whose SRV records replace InitialCluster. DiscoverySRVName is a suffix of their
	// service names.
	DiscoverySRV, DiscoverySRVName string
	discovery                      discovery
	// Join has peer addresses of an existing cluster, which the node joins at its first start.
	Join []string
	// BootstrapExpect is how many of the addresses in Join must respond before the nodes of InitialCluster bootstrap.
	// 0 means all, or none after an import.
	BootstrapExpect int
	// PublishMembers is the name of the Helm chart's objects on which the node lists the pods that hold replicas.
	PublishMembers string
	// InitialSplits are the user keys at which the user space is split at bootstrap, in strictly ascending
	// order. n keys make n+1 ranges.
	InitialSplits [][]byte
	// Replicas is the replication factor. 0 means that it follows the number of members, up to five.
	Replicas int
	// InitialRootPasswordFile makes a new cluster start with auth enabled. It has the password of the user root.
	InitialRootPasswordFile string
}

// Member is one node of the initial cluster.
type Member struct {
	Name     string
	PeerURLs []string
}

// Auth says how clients prove which user they are. It has no effect until an operator turns auth on.
type Auth struct {
	AuthToken    string // kind of tokens, with its options, as etcd's --auth-token
	AuthTokenTTL uint   // seconds that a simple token stays good without use
	BcryptCost   uint   // of passwords; each step doubles the time that a guess takes
}

// Limits bound the size of requests and of a node's data, and the number of learners.
type Limits struct {
	MaxTxnOps       uint // operations in one transaction
	MaxRequestBytes uint // size of one client request
	MaxKeyBytes     uint // size of a key that a client puts
	// QuotaBytes is the size of the node's data at which the node counts as full (see alarms.go). 0 means no
	// limit: a Pontoon node may use its whole disk.
	QuotaBytes           int64
	AutoCompaction       AutoCompaction
	MaxConcurrentStreams uint32 // on one client connection
	// MemoryLimit is the memory of the whole node; 0: no limit. The cache becomes smaller if too little is
	// left for requests. These wait if they would need more, and are refused later.
	MemoryLimit int64
	// MaxLearners is the number of learners up to which this node adds one.
	MaxLearners uint
}

// GRPC has the settings of the client listener.
type GRPC struct {
	KeepAliveMinTime  time.Duration // a client that pings more often is disconnected
	KeepAliveInterval time.Duration // between the server's own pings; 0 means none
	KeepAliveTimeout  time.Duration
	ReusePort         bool // SO_REUSEPORT
	ReuseAddress      bool // SO_REUSEADDR
}

// TLS has the certificates of both listeners, and says which clients and peers may connect.
type TLS struct {
	ClientTLS tlsinfo.TLSInfo
	PeerTLS   tlsinfo.TLSInfo
	// ClientCertIdentity says which part of a client's certificate names its user. Empty means auth.CommonName.
	ClientCertIdentity auth.CertIdentity
	// ClientAutoTLS and PeerAutoTLS generate a certificate at start. It is valid for SelfSignedYears.
	ClientAutoTLS, PeerAutoTLS bool
	SelfSignedYears            uint
}

// Tracing has the values of etcd's flags --distributed-tracing-….
type Tracing struct {
	Enabled           bool
	Address           string // of the collector
	Service, Instance string
	PerMillion        int // calls that are traced, of a million
}

// Engine has the sizes of the node's Pebble engine. The small engine of the placement group gets a sixteenth
// of them.
type Engine struct {
	CacheBytes    int64
	MemTableBytes uint64
	// Compactions limits the engine's concurrent compactions. 0 derives it from the processors and the cache.
	Compactions int
	// SnapshotBytesPerSecond limits the rate of all Raft snapshots that the node sends. 0 means 32 MiB/s.
	SnapshotBytesPerSecond int64
	// Workers is the number of workers that run the Raft groups. 0 means one for each processor.
	Workers int
}

// Injected has what a node takes from its process and its machine, so that tests can replace it. Each field
// has a working default.
type Injected struct {
	// Version is that of the program, for operators and for the logs of other nodes.
	Version string
	FS      vfs.FS // nil: the machine's file system
	// SyncDelay is how long a sync takes in simulations; see storage.Config.
	SyncDelay func()
	// DiskFree returns the free space and the size of the data directory's disk. If it is nil, the file
	// system is asked.
	DiskFree func() (free, total uint64, err error)
	// Room returns the space that limits how long compacted history is held. If it is nil, that is what the disk and the
	// quota leave.
	Room  func() int64
	Clock clock.Clock // nil: the machine's clock
	// WallClock returns the time of day, for backups, pins, events, heat and simple tokens. nil: time.Now.
	WallClock func() time.Time
	// CPUs returns how many CPUs the node has used since the last call, and how many it may use; 0: unknown.
	// It may be called concurrently. If it is nil, the process is asked.
	CPUs func() (used, cpus float64)
	// Retention limits how long compacted history stays on disk for reads in flight (default 5 min).
	Retention time.Duration
	Logger    *zap.Logger // nil: nothing is logged
	// Lines controls Logger's level and keeps its last lines. Settings returns the settings of the process, without
	// secrets. Operators can ask for both. Either may be nil.
	Lines      *loglines.Lines
	Settings   func() []byte
	Registerer prometheus.Registerer
	// Gatherer provides the metrics for /metrics. If Gatherer and Registerer are both nil, the node has a
	// registry of its own.
	Gatherer prometheus.Gatherer
	// Transport makes the transport to the other nodes. If it is nil, the node uses gRPC over the peer URLs.
	Transport func(TransportParams) (PeerTransport, error)
	// Archive gets all backups. If it is nil, they go to the locations that operators name.
	Archive *archive.Archive
	// ClientListeners, HTTPListeners, PeerListeners and MetricsListeners are used instead of the listen URLs.
	// The node closes them. A *Listener with a secure URL is served with TLS.
	ClientListeners  []net.Listener
	HTTPListeners    []net.Listener
	PeerListeners    []net.Listener
	MetricsListeners []net.Listener
	// Seed makes the random part of election timeouts repeatable. 0 means random.
	Seed int64
	// TxnStep is for tests. It is called when a transaction of this node over several ranges reaches a
	// certain point; see txn.Config.Step.
	TxnStep func(point string, a ids.Attempt)
	// OnLogWrite is for tests. It is called with each version of a key before a Raft log stores it.
	OnLogWrite func(value []byte, revision ids.Revision)
	// RaftTrace is for simulations. It observes all replicas of the node.
	RaftTrace rafttrace.Func
	// Introduce asks the node at a peer address to introduce this one. If it is nil, the node asks over gRPC.
	Introduce func(ctx context.Context, addr string, req *pontoonpb.IntroduceRequest) (*pontoonpb.Introduction, error)
	// Context ends the search for a node that introduces this one, when it joins a cluster. It may be nil.
	Context context.Context
	// Salvage lets a node without quorum take snapshots, and force a new cluster; see salvage.Member.
	Salvage SalvageFunc
	// Headless opens no client or metrics listener. The services are then called in the process (Node.KV).
	Headless bool
}

// PeerTransport is a transport that the node also starts and closes.
type PeerTransport interface {
	transport.Transport
	Start() error
	Close() error
	// Disconnect ends the connections that a peer has opened to this node. New ones have to pass the checks again.
	Disconnect(ids.NodeID)
	// Outdated returns the incarnation in a node's latest hello if its release was too old, and otherwise 0.
	Outdated(ids.NodeID) (incarnation uint64)
}

// TransportParams are the node's values for its transport.
type TransportParams struct {
	ClusterID   uint64
	Self        ids.NodeID
	DiskID      uint64 // id of this data directory, made at its first start
	Incarnation uint64 // number of this process; rises with each start
	Resolve     func(ids.NodeID) (addr string, ok bool)
	// Fallbacks returns the addresses to try when a peer does not respond at that of Resolve.
	Fallbacks func(ids.NodeID) []string
	// Handshake examines each new connection. A transport that ignores it still refuses rolled-back disks, but has
	// to keep two processes of one member apart by itself.
	Handshake transport.Handshake
	// Secure reports whether a peer's address is one with TLS.
	Secure func(ids.NodeID) bool
	// CheckPeer refuses a peer whose disk id differs from the one by which the peer is known.
	CheckPeer func(node ids.NodeID, disk uint64) error
	// OnRejected is called when a peer rejects this node, with the error of that peer's CheckPeer. It must not
	// block.
	OnRejected func(by ids.NodeID, err error)
	// LivenessTimeout is the silence after which a peer counts as dead.
	LivenessTimeout time.Duration
}

// Default returns the configuration of a single node with etcd's default ports. Every other configuration
// starts from it.
func Default() Config {
	local := func(port string) []url.URL { return []url.URL{{Scheme: "http", Host: "localhost:" + port}} }
	return Config{
		Name:                "default",
		ListenClientURLs:    local("2379"),
		ListenPeerURLs:      local("2380"),
		AdvertiseClientURLs: local("2379"),
		AdvertisePeerURLs:   local("2380"),

		InitialClusterState: ClusterNew,
		InitialClusterToken: bootstrap.DefaultToken,

		MaxTxnOps:            128,
		MaxRequestBytes:      1536 << 10,
		MaxKeyBytes:          64 << 10,
		MaxConcurrentStreams: 1<<32 - 1,
		MaxLearners:          1,

		KeepAliveMinTime:  5 * time.Second,
		KeepAliveInterval: 2 * time.Hour,
		KeepAliveTimeout:  20 * time.Second,

		SelfSignedYears: 1,
		AuthToken:       "simple",
		AuthTokenTTL:    300,
		BcryptCost:      10,
		// Pebble takes its memtables from the cache. Two memtables of 64 MiB leave 640 MiB for blocks.
		CacheBytes:        768 << 20,
		MemTableBytes:     64 << 20,
		HeartbeatInterval: 100 * time.Millisecond,
		ElectionTimeout:   time.Second,
		SequencerProof:    ProofQuorum,
		LeaderPolicy:      LeadersAuto,
		ClientTransport:   TransportPontoon,
		SlowRequest:       300 * time.Millisecond,
		Audit:             audit.Changes,
		Tracing:           Tracing{Address: "localhost:4317", Service: "etcd"},
		Gateway:           true,
		Console:           true,

		WatchProgressInterval: 10 * time.Minute,
		WatchBufferBytes:      256 << 20,
	}
}

// EngineDir is the directory of the node's engine.
func (c *Config) EngineDir() string { return filepath.Join(c.DataDir, engineDir) }

// PlacementDir is the directory of the placement group's engine.
func (c *Config) PlacementDir() string { return filepath.Join(c.DataDir, placementDir) }

// AuditDir is the directory of the audit log.
func (c *Config) AuditDir() string { return filepath.Join(c.DataDir, "audit") }

// TLSDir is where generated certificates are kept.
func (c *Config) TLSDir() string { return filepath.Join(c.DataDir, "fixtures") }

// SetInitialClusterFromSelf describes a cluster of this node alone, as etcd does without --initial-cluster.
func (c *Config) SetInitialClusterFromSelf() {
	c.InitialCluster = []Member{{Name: c.Name, PeerURLs: urlStrings(c.AdvertisePeerURLs)}}
}

// urlStrings prints URLs in the form in which they are compared and advertised.
func urlStrings(us []url.URL) []string {
	out := make([]string, len(us))
	for i := range us {
		out[i] = us[i].String()
	}
	return out
}

// joinURLs prints URLs in the form that a flag takes.
func joinURLs(us []url.URL) string { return strings.Join(urlStrings(us), ",") }

// balance returns the rebalancer settings of this configuration, with LeaderPolicy applied.
func (c *Config) balance() balancer.Settings {
	s := c.Balance
	switch c.LeaderPolicy {
	case LeadersSpread:
		s.LeaderPolicy = balancer.LeadersSpread
	case LeadersAuto:
		s.LeaderPolicy = balancer.LeadersAuto
	}
	return s
}
