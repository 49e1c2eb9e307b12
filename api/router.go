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

// Router serves etcd's API on one node. Its methods may be called concurrently.
type Router struct {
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
	served        *tasks.Group                // the status of this node's replicas, for other nodes
	leaseOwners   func(context.Context) error // see Deps
	streams       *tasks.Group                // receivers of streams that keep leases alive
	renewalChecks *keepalive.Checks
	shutdown      context.Context // ends when the node shuts down
	endCalls      context.CancelFunc

	memory   *budget.Broker
	sizes    sizes
	unsent   atomic.Pointer[sendbuf.Tracker] // of the server, if there is one
	limited  *zap.Logger                     // for messages that clients can cause
	inFlight requestCount
}

// requestCount counts requests, and the bytes of the writes among them.
type requestCount struct{ requests, bytes atomic.Int64 }

// New checks the configuration. It starts nothing: the first request does.
func New(cfg Config, deps Deps) (*Router, error) {
	if cfg.Node == 0 {
		return nil, errors.New("router: missing node ID")
	}
	cfg.ElectionTimeout = cmp.Or(cfg.ElectionTimeout, time.Second)
	cfg.SlowRequest = cmp.Or(cfg.SlowRequest, 300*time.Millisecond)
	cfg.FirstReadBytes = cmp.Or(cfg.FirstReadBytes, 128<<10)
	cfg.Limits.MaxTxnOps = cmp.Or(cfg.Limits.MaxTxnOps, eval.DefaultLimits.MaxTxnOps)
	cfg.Limits.MaxRequestBytes = cmp.Or(cfg.Limits.MaxRequestBytes, eval.DefaultLimits.MaxRequestBytes)
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	rt := &Router{
		client: deps.Client, cfg: cfg, self: cfg.Node, timeout: 5*time.Second + 2*cfg.ElectionTimeout,
		ranges: deps.Ranges, dir: deps.Directory, cluster: deps.Cluster, store: deps.Store,
		placement: deps.Placement, txner: deps.Txner, leases: deps.Leases, auth: *deps.Auth,
		backup: deps.Backup, audit: deps.Audit, throttle: deps.Throttle, adoptions: deps.Adoptions,
		log: cfg.Logger, overloaded: newOverloaded(cfg.Registerer),
		memory: deps.Memory, limited: tlsserve.Limited(cfg.Logger),
	}
	rt.guard = guard.New(guard.Config{
		Store: rt.auth.Store, Tokens: rt.auth.Tokens, Leases: leaseKeys{rt}, Limits: cfg.Limits,
		CertAuth: cfg.CertAuth, Timeout: rt.timeout,
	})
	rt.quotas = quotas{table: deps.Quotas, hub: deps.Watch, guard: rt.guard}
	rt.gate = inflight.New(inflight.Config{
		// Heartbeats compete with admitted requests for the CPU, so these must finish well within an election timeout.
		Target: max(cfg.ElectionTimeout, time.Second) / 2, WaitMax: rt.timeout,
		GetBytes: readBytes, ScanBytes: 2 * int64(cfg.FirstReadBytes), WriteBytes: writeCopies * costBytes,
		Client: guard.Address, User: rt.competingUser, Memory: rt.memory, Registerer: cfg.Registerer,
	})
	rt.caughtUp = deps.CaughtUp.Check
	rt.leaseOwners = deps.LeaseOwners.Check
	rt.sizes.least = 2 * int64(cfg.FirstReadBytes)
	rt.sizes.span = deps.Store.SpanBytes
	rt.watch = deps.Watch.Server(rt.WatchHeader)
	rt.shutdown, rt.endCalls = context.WithCancel(context.Background())
	rt.served = tasks.New(servedMax)
	rt.admin = rt.newAdmin(deps)
	rt.tenants = rt.newTenants(deps.Tenants)
	rt.streams = tasks.New(streamsMax)
	rt.renewalChecks = keepalive.NewChecks()
	return rt, nil
}

// Close fails the requests that still wait, and waits for the router's goroutines. Later requests fail.
func (rt *Router) Close() error {
	rt.BeginShutdown()
	rt.streams.Close()
	rt.renewalChecks.Close()
	rt.served.Close()
	rt.guard.Close()
	return nil
}

// BeginShutdown ends the calls that do not end by themselves: streams that keep leases alive, and waits for
// locks and elections. Call it before the server is closed, because closing waits for all calls. It may be
// called twice.
func (rt *Router) BeginShutdown() { rt.endCalls() }

// WatchHeader makes the header of a watch response. The watch service sets the revision.
func (rt *Router) WatchHeader() *pb.ResponseHeader {
	return &pb.ResponseHeader{
		ClusterId: rt.cfg.ClusterID, MemberId: uint64(rt.self), RaftTerm: rt.cluster.Raft().Term,
	}
}

// Register registers all services.
func (rt *Router) Register(s grpc.ServiceRegistrar) {
	pb.RegisterKVServer(s, timedKV{rt.KV(), &rt.pace})
	pb.RegisterClusterServer(s, rt.Cluster())
	pb.RegisterMaintenanceServer(s, rt.Maintenance())
	pb.RegisterAuthServer(s, rt.Auth())
	pb.RegisterWatchServer(s, rt.watch)
	pb.RegisterLeaseServer(s, rt.Lease())
	pontoonpb.RegisterLeaseOwnersServer(s, &leaseOwnerServer{leases: leaseServer{rt: rt}})
	pontoonpb.RegisterAdminServer(s, rt.Admin())
	pontoonpb.RegisterNamespacesServer(s, namespaceServer{rt: rt})
	pontoonpb.RegisterUsageServer(s, admin.Usage(rt.admin))
	pontoonpb.RegisterTenantsServer(s, rt.tenants)
	pontoonpb.RegisterRecoveryServer(s, rt.placement.Recovery())
}

// KV returns etcd's KV service. Callers in the same process may use it too.
func (rt *Router) KV() pb.KVServer { return &kvServer{rt: rt} }

// Watch returns etcd's Watch service.
func (rt *Router) Watch() pb.WatchServer { return rt.watch }

// Lease returns etcd's Lease service.
func (rt *Router) Lease() pb.LeaseServer { return &leaseServer{rt: rt} }

// Cluster returns etcd's Cluster service.
func (rt *Router) Cluster() pb.ClusterServer { return &clusterServer{rt: rt} }

// Maintenance returns etcd's Maintenance service.
func (rt *Router) Maintenance() pb.MaintenanceServer { return &maintenanceServer{rt: rt} }

// Admin returns the service for operators.
func (rt *Router) Admin() pontoonpb.AdminServer { return &adminServer{rt.admin, rt} }

// fill completes the header of a response that has its revision already.
func (rt *Router) fill(h *pb.ResponseHeader) {
	h.ClusterId = rt.cfg.ClusterID
	h.MemberId = uint64(rt.self)
	h.RaftTerm = rt.cluster.Raft().Term
	rt.client.NoteAnswered(h.Revision)
}

// header makes the header of a response without a revision of its own. It has the greatest revision that this
// node knows, so that a client never sees the revision fall.
func (rt *Router) header() *pb.ResponseHeader {
	h := &pb.ResponseHeader{Revision: rt.client.Known()}
	rt.fill(h)
	return h
}

const (
	// servedMax bounds the reads that this node serves for others. They wait for disks and claims. If there
	// are more than this, they would only wait.
	servedMax = 8192
	// streamsMax bounds the streams that keep leases alive. A client has one such stream.
	streamsMax = 1 << 17
)
