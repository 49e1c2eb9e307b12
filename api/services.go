package api

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api/admin"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/inflight"
	"github.com/pontoon-kv/pontoon/api/keepalive"
	"github.com/pontoon-kv/pontoon/api/sendbuf"
	"github.com/pontoon-kv/pontoon/api/tenants"
	"github.com/pontoon-kv/pontoon/api/throttle"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/peer/tlsserve"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// Services implements etcd's API on one node. Its methods may be called concurrently.
type Services struct {
	// Set by New.
	cfg        Config
	self       ids.NodeID
	timeout    time.Duration // of one client request
	client     *router.Client
	ranges     Ranges
	dir        Directory
	cluster    Cluster
	store      Store
	placement  PlacementAdmin
	txner      router.Txner
	watch      pb.WatchServer
	backup     Backup
	leases     *lease.Service
	auth       Auth
	guard      *guard.Guard
	audit      *audit.Log
	quotas     quotas
	adoptions  *gate.Gate
	throttle   *throttle.Gate
	gate       *inflight.Gate
	pace       pace
	admin      *admin.Service
	tenants    *tenants.Service
	log        *zap.Logger
	overloaded prometheus.Counter

	caughtUp func(context.Context) error
	full     struct {
		sync.Mutex
		said map[ids.NodeID]time.Time // when a node last reported that it is full
	}
	served        *tasks.Group // the status of this node's replicas, for other nodes
	streams       *tasks.Group // receivers of streams that keep leases alive
	renewalChecks *keepalive.Checks
	shutdown      context.Context // ends when the node shuts down
	endCalls      context.CancelFunc

	memory  *budget.Broker
	sizes   sizes
	unsent  atomic.Pointer[sendbuf.Tracker] // of the server, if there is one
	limited *zap.Logger                     // for messages that clients can cause
}

// New checks the configuration. It starts nothing: the first request does.
func New(cfg Config, deps Deps) (*Services, error) {
	if cfg.Node == 0 {
		return nil, errors.New("api: missing node ID")
	}
	cfg.ElectionTimeout = cmp.Or(cfg.ElectionTimeout, time.Second)
	cfg.SlowRequest = cmp.Or(cfg.SlowRequest, 300*time.Millisecond)
	cfg.FirstReadBytes = cmp.Or(cfg.FirstReadBytes, 128<<10)
	cfg.Limits.MaxTxnOps = cmp.Or(cfg.Limits.MaxTxnOps, eval.DefaultLimits.MaxTxnOps)
	cfg.Limits.MaxRequestBytes = cmp.Or(cfg.Limits.MaxRequestBytes, eval.DefaultLimits.MaxRequestBytes)
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	svc := &Services{
		client: deps.Client, cfg: cfg, self: cfg.Node, timeout: 5*time.Second + 2*cfg.ElectionTimeout,
		ranges: deps.Ranges, dir: deps.Directory, cluster: deps.Cluster, store: deps.Store,
		placement: deps.Placement, txner: deps.Txner, leases: deps.Leases, auth: *deps.Auth,
		backup: deps.Backup, audit: deps.Audit, throttle: deps.Throttle, adoptions: deps.Adoptions,
		log: cfg.Logger, overloaded: newOverloaded(cfg.Registerer),
		memory: deps.Memory, limited: tlsserve.Limited(cfg.Logger),
	}
	svc.guard = guard.New(guard.Config{
		Store: svc.auth.Store, Tokens: svc.auth.Tokens, Leases: leaseKeys{svc}, Limits: cfg.Limits,
		CertAuth: cfg.CertAuth, CertIdentity: cfg.CertIdentity, Timeout: svc.timeout,
	})
	svc.quotas = quotas{table: deps.Quotas, hub: deps.Watch, guard: svc.guard}
	svc.gate = inflight.New(inflight.Config{
		// Heartbeats compete with admitted requests for the CPU, so these must finish well within an election timeout.
		Target: max(cfg.ElectionTimeout, time.Second) / 2, WaitMax: svc.timeout,
		GetBytes: readBytes, ScanBytes: 2 * int64(cfg.FirstReadBytes), WriteBytes: writeCopies * costBytes,
		Client: guard.Address, User: svc.competingUser, Memory: svc.memory, Registerer: cfg.Registerer,
	})
	svc.caughtUp = deps.CaughtUp.Check
	svc.sizes.least = 2 * int64(cfg.FirstReadBytes)
	svc.sizes.span = deps.Store.SpanBytes
	svc.watch = deps.Watch.Server(svc.WatchHeader)
	svc.shutdown, svc.endCalls = context.WithCancel(context.Background())
	svc.served = tasks.New(servedMax)
	svc.admin = svc.newAdmin(deps)
	svc.tenants = svc.newTenants(deps.Tenants, deps.Retention)
	svc.streams = tasks.New(streamsMax)
	svc.renewalChecks = keepalive.NewChecks()
	return svc, nil
}

// Close fails the requests that still wait, and waits for its goroutines. Later requests fail.
func (svc *Services) Close() error {
	svc.BeginShutdown()
	svc.streams.Close()
	svc.renewalChecks.Close()
	svc.served.Close()
	svc.guard.Close()
	return nil
}

// BeginShutdown ends the calls that do not end by themselves: streams that keep leases alive, and waits for
// locks and elections. Call it before the server is closed, because closing waits for all calls. It may be
// called twice.
func (svc *Services) BeginShutdown() { svc.endCalls() }

// WatchHeader makes the header of a watch response. The watch service sets the revision.
func (svc *Services) WatchHeader() *pb.ResponseHeader {
	return &pb.ResponseHeader{
		ClusterId: svc.cfg.ClusterID, MemberId: uint64(svc.self), RaftTerm: svc.cluster.Raft().Term,
	}
}

// Register registers all services.
func (svc *Services) Register(s grpc.ServiceRegistrar) {
	pb.RegisterKVServer(s, timedKV{svc.KV(), &svc.pace})
	pb.RegisterClusterServer(s, svc.Cluster())
	pb.RegisterMaintenanceServer(s, svc.Maintenance())
	pb.RegisterAuthServer(s, svc.Auth())
	pb.RegisterWatchServer(s, svc.watch)
	pb.RegisterLeaseServer(s, svc.Lease())
	pontoonpb.RegisterLeaseOwnersServer(s, &leaseOwnerServer{leases: leaseServer{svc: svc}})
	pontoonpb.RegisterAdminServer(s, svc.Admin())
	pontoonpb.RegisterNamespacesServer(s, namespaceServer{svc: svc})
	pontoonpb.RegisterUsageServer(s, admin.Usage(svc.admin))
	pontoonpb.RegisterTenantsServer(s, svc.tenants)
	pontoonpb.RegisterRecoveryServer(s, svc.placement.Recovery())
}

// KV returns etcd's KV service. Callers in the same process may use it too.
func (svc *Services) KV() pb.KVServer { return &kvServer{svc: svc} }

// Watch returns etcd's Watch service.
func (svc *Services) Watch() pb.WatchServer { return svc.watch }

// Lease returns etcd's Lease service.
func (svc *Services) Lease() pb.LeaseServer { return &leaseServer{svc: svc} }

// Cluster returns etcd's Cluster service.
func (svc *Services) Cluster() pb.ClusterServer { return &clusterServer{svc: svc} }

// Maintenance returns etcd's Maintenance service.
func (svc *Services) Maintenance() pb.MaintenanceServer { return &maintenanceServer{svc: svc} }

// Admin returns the service for operators.
func (svc *Services) Admin() pontoonpb.AdminServer { return &adminServer{svc.admin, svc} }

// Tenants returns the Tenants service.
func (svc *Services) Tenants() pontoonpb.TenantsServer { return svc.tenants }

// fill completes the header of a response that has its revision already.
func (svc *Services) fill(h *pb.ResponseHeader) {
	h.ClusterId = svc.cfg.ClusterID
	h.MemberId = uint64(svc.self)
	h.RaftTerm = svc.cluster.Raft().Term
	svc.client.NoteAnswered(h.Revision)
}

// header makes the header of a response without a revision of its own. It has the greatest revision that this
// node knows, so that a client never sees the revision fall.
func (svc *Services) header() *pb.ResponseHeader {
	h := &pb.ResponseHeader{Revision: svc.client.Known()}
	svc.fill(h)
	return h
}

// freshHeader is header for a request that learns no revision by itself. While the node has quorum, its revision
// includes every completed write, because clients read or watch at it.
func (svc *Services) freshHeader(ctx context.Context) *pb.ResponseHeader {
	svc.client.Refresh(ctx)
	return svc.header()
}

const (
	// servedMax bounds the reads that this node serves for others. They wait for disks and claims. If there
	// are more than this, they would only wait.
	servedMax = 8192
	// streamsMax bounds the streams that keep leases alive. A client has one such stream.
	streamsMax = 1 << 17
)
