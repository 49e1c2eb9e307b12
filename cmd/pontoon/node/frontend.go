package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/pprof"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/api/cmdline"
	"github.com/pontoon-kv/pontoon/api/console"
	"github.com/pontoon-kv/pontoon/api/throttle"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cluster/adopt/adoptions"
	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/compactor"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/leasesweep"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/tracing"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/internal/sys/listener"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/goaway"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/rangefeed"
	"github.com/pontoon-kv/pontoon/txn"
	"github.com/pontoon-kv/pontoon/watch"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// frontend is the client-facing part of the node: the router, the services for cross-range transactions, leases and
// watches, and the server with its listeners.
type frontend struct {
	n         *Node
	services  *api.Services
	adoptions *gate.Gate
	fences    *adoptions.Fences
	standbys  *adoptions.Monitor
	client    *router.Client // sends requests to ranges
	txns      *txn.Service
	leases    *lease.Service
	source    *rangefeed.Source
	hub       *watch.Hub
	backup    *backup.Service
	pieces    *archiver
	tracer    *tracing.Tracer // nil: nothing is traced
	server    *api.Server
	wg        sync.WaitGroup // goroutines that serve a listener
	lns       []net.Listener

	learning    learning
	recovery    *recovery.Service
	compactor   *compactor.Compactor
	compactedAt atomic.Pointer[time.Time] // by this node's own clock; see noteCompaction
}

// openFrontend creates the client-facing services in dependency order, and registers their handlers for other nodes.
func (n *Node) openFrontend() (err error) {
	f := &frontend{n: n, compactor: newCompactor(n)}
	var opened []io.Closer
	defer func() {
		if err == nil {
			return
		}
		for _, service := range slices.Backward(opened) {
			err = errors.Join(err, service.Close())
		}
	}()
	c := &n.cfg
	timeout := 5*time.Second + 2*c.ElectionTimeout
	if f.tracer, err = f.openTracing(); err != nil {
		return err
	}
	if f.client, err = f.newClient(); err != nil {
		return errors.Join(err, f.tracer.Close())
	}
	opened = append(opened, f.tracer, f.client)
	if n.boot != nil {
		f.client.Learn(n.boot.Plan.Ranges...)
	}
	f.txns, err = txn.New(txn.Config{
		Node: n.id.Node, Incarnation: n.incarnation, SlowRequest: c.SlowRequest, Timeout: timeout,
		Clock: c.Clock, Gone: n.peers.Rejects, Logger: n.log, Registerer: c.Registerer, Step: c.TxnStep,
		View: f.client.View, Steps: f.client.Steps, Memory: n.memory,
		Breakers: f.client.Breakers(), Decide: n.client.Decide, Forwarder: f.client,
	}, f.client, n.ranges)
	if err != nil {
		return err
	}
	opened = append(opened, f.txns)
	f.leases, err = lease.New(lease.Config{
		ElectionTimeout: c.ElectionTimeout, Timeout: timeout, Expired: n.leaseExpired,
		Cover:  func(keys ids.Span) ids.Span { return n.users.Copy().Cover(keys) },
		Logger: n.log, Registerer: c.Registerer, Memory: n.memory, Breakers: f.client.Breakers(),
		CheckpointInterval: c.LeaseCheckpointInterval,
		KeepsEnded:         func(ctx context.Context) bool { return n.agent.AskInForce(ctx, catalog.FeatureEndedLeases) },
	}, f.client, f.txns)
	if err != nil {
		return err
	}
	opened = append(opened, f.leases)
	if err = f.openWatch(); err != nil {
		return err
	}
	opened = append(opened, f.source, f.hub)
	if f.backup, err = f.openBackup(); err != nil {
		return err
	}
	opened = append(opened, f.backup)
	if err = f.openRecovery(); err != nil {
		return err
	}
	opened = append(opened, f.recovery)
	if f.services, err = f.newServices(); err != nil {
		return err
	}
	n.frontend = f
	f.noteCompaction(0)
	n.client.OnFloor(f.noteCompaction)
	n.client.OnFloor(f.client.NoteCompacted)
	n.client.OnFloor(f.hub.FloorRaised)
	n.users.Replaced = f.hub.PermissionsChanged
	n.ranges.SetTransactions(f.txns)
	n.ranges.SetLeases(f.leases)
	f.pieces = f.openArchiver()
	f.handlePeers()
	return nil
}

func (f *frontend) runLeaseSweeps(ctx context.Context) {
	led := func() (ds []*ids.Descriptor) {
		for _, d := range f.n.ranges.DescriptorsAround(ids.LeaseSpan) {
			if st, _ := f.n.ranges.Status(d.ID); st.Leases > 0 {
				f.client.Learn(st.Descriptor) // the cache may have missed a merge
				ds = append(ds, st.Descriptor)
			}
		}
		return ds
	}
	leasesweep.Run(ctx, leasesweep.Deps{Ranges: f.client, Led: led, Logger: f.n.log.Named("lease")})
}

// handlePeers installs the handlers that other nodes call.
func (f *frontend) handlePeers() {
	n := f.n
	n.net.Handle(transport.MethodTxn, f.txns.HandleNode)
	n.net.Handle(transport.MethodForward, f.forwardHandler())
	ranges := &multicall.Server{Single: f.tracer.Serve(n.ranges.HandleRange(f.client.ServeRead))}
	n.net.Handle(transport.MethodRange, ranges.Single)
	n.net.Handle(transport.MethodSteps, ranges.Handle)
	n.net.Handle(transport.MethodConfirm, n.ranges.HandleConfirm)
	n.net.Handle(transport.MethodGets, f.client.HandleGets)
	n.net.Handle(transport.MethodNode, f.services.HandleNode)
	n.net.Handle(transport.MethodFeed, f.source.HandleFeed)
}

func (f *frontend) newClient() (*router.Client, error) {
	n, c := f.n, &f.n.cfg
	cfg := router.Config{
		OnDescriptor: n.reconciler.Observe,
		Node:         n.id.Node, ElectionTimeout: c.ElectionTimeout, SlowRequest: c.SlowRequest,
		ChunkBytes: int(c.MaxRequestBytes), Logger: n.log, Registerer: c.Registerer,
		// The services are created later than the router. Before that, there are no requests.
		Caller:        func(ctx context.Context) (string, string) { return f.services.Caller(ctx) },
		ForwardsReads: func() bool { return n.agent.InForce(catalog.FeatureForwardedReads) },
	}
	if f.tracer != nil {
		cfg.Tracer = f.tracer
	}
	return router.New(cfg, router.Deps{
		Ranges: n.ranges, Sender: sender{n.net}, Directory: directory{n.client}, Sequencer: n.client,
		Memory: n.memory, Disk: diskread.Gate{IO: n.data.IO, Pool: n.data.Reads},
	})
}

// openTracing returns nil if tracing is disabled.
func (f *frontend) openTracing() (*tracing.Tracer, error) {
	t := &f.n.cfg.Tracing
	if !t.Enabled {
		return nil, nil
	}
	return tracing.New(f.n.run.ctx, tracing.Config{
		Address: t.Address, Service: t.Service, Instance: t.Instance, PerMillion: t.PerMillion, Logger: f.n.log,
	})
}

func (f *frontend) openWatch() (err error) {
	n, c := f.n, &f.n.cfg
	buffers := budget.NewBuffers(n.memory, c.WatchBufferBytes)
	f.source = rangefeed.NewSource(f.client, n.ranges, n.client.Floor, buffers)
	f.hub, err = watch.New(watch.Config{
		BufferBytes: c.WatchBufferBytes, Buffers: buffers, ProgressInterval: c.WatchProgressInterval,
		MaxRequestBytes: int(c.MaxRequestBytes), Memory: n.memory, Heat: n.heat.Sampler, Pace: n.net.Pace(),
		Logger: n.log, Registerer: c.Registerer,
		Guard: api.WatchGuard(func() *api.Services { return f.services }), AwaitPermissions: f.awaitWatchPermissions,
		History: api.WatchGuard(func() *api.Services { return f.services }).History,
	}, f.source)
	return err
}

func (f *frontend) newServices() (*api.Services, error) {
	n, c := f.n, &f.n.cfg
	auth, err := f.auth()
	if err != nil {
		return nil, err
	}
	n.data.IO.Register(c.Registerer)
	disks := throttle.New(throttle.Deps{
		Self: n.id.Node, Disk: n.data.IO, Route: f.client.Cached, Memory: n.memory, Registerer: c.Registerer,
		Call: func(ctx context.Context, to ids.NodeID, payload []byte, done func([]byte, error)) {
			n.net.Go(ctx, to, transport.MethodWriteLimits, payload, done)
		},
	})
	n.net.Handle(transport.MethodWriteLimits, disks.Handle)
	if err := f.openAdoptions(); err != nil {
		return nil, err
	}
	n.problems.Watch(func() []*pontoonpb.Problem { return f.tenantProblems() })
	return api.New(api.Config{
		ClusterID: n.id.ClusterID, Node: n.id.Node,
		Limits:          eval.Limits{MaxTxnOps: int(c.MaxTxnOps), MaxRequestBytes: int(c.MaxRequestBytes), MaxKeyBytes: int(c.MaxKeyBytes)},
		ElectionTimeout: c.ElectionTimeout, SlowRequest: c.SlowRequest,
		CertAuth: c.ClientTLS.ClientCertAuth, CertIdentity: c.ClientCertIdentity,
		Logger: n.log, Registerer: c.Registerer,
	}, api.Deps{
		Client: f.client, Ranges: n.ranges, Directory: directory{n.client}, Cluster: clusterView{n},
		Store: store{n}, Placement: newPlacementAdmin(n), Txner: f.txns, Leases: f.leases, Watch: f.hub,
		Backup: f.backup, Auth: auth, Audit: n.audit, Quotas: &n.quotas, Memory: n.memory,
		Wall: n.wall, Heat: n.heat.History, Locks: locks{n}, Process: process{n}, Throttle: disks,
		Adoptions: f.adoptions, Tokens: n.client, Splits: n.ranges,
		CaughtUp: n.registrar.gate,
		Records:  f.newRecords(),
		Tenants:  &tenancy.Node{Placement: n.client.Tenancy(), Floors: n.users.Floors}, Retention: c.AutoCompaction.policy(),
	})
}

// KV is the KV service, for callers in the same process.
func (n *Node) KV() pb.KVServer { return n.frontend.services.KV() }

// ClientKV is the KV service with authentication: requests need a client's token. See api.Services.ClientKV.
func (n *Node) ClientKV() pb.KVServer { return n.frontend.services.ClientKV() }

// Auth is the Auth service, for callers in the same process.
func (n *Node) Auth() pb.AuthServer { return n.frontend.services.Auth() }

// Watch is the Watch service, for callers in the same process.
func (n *Node) Watch() pb.WatchServer { return n.frontend.services.Watch() }

// Lease is the Lease service, for callers in the same process.
func (n *Node) Lease() pb.LeaseServer { return n.frontend.services.Lease() }

// Cluster is the Cluster service, for callers in the same process.
func (n *Node) Cluster() pb.ClusterServer { return n.frontend.services.Cluster() }

// Maintenance is the Maintenance service, for callers in the same process.
func (n *Node) Maintenance() pb.MaintenanceServer { return n.frontend.services.Maintenance() }

// Admin is the service for operators, for callers in the same process.
func (n *Node) Admin() pontoonpb.AdminServer { return n.frontend.services.Admin() }

// ClientAddr is the address of the first client listener. It is empty before Start, and if there is no such
// listener.
func (n *Node) ClientAddr() string {
	if len(n.cfg.ClientListeners) == 0 {
		return ""
	}
	return n.cfg.ClientListeners[0].Addr().String()
}

func (f *frontend) newServer() (*api.Server, error) {
	c := &f.n.cfg
	handlers := map[string]http.Handler{}
	if c.Gatherer != nil {
		handlers["/metrics"] = promhttp.HandlerFor(withEtcdNames{c.Gatherer}, promhttp.HandlerOpts{})
	}
	if c.Pprof {
		mux := http.NewServeMux()
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/cmdline", cmdline.Pprof)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
		handlers["/debug/pprof/"] = mux
	}
	pages := map[string]http.Handler{}
	if c.Console {
		h, err := console.Handler(console.Session{})
		if err != nil {
			return nil, err
		}
		pages[console.Path] = h
	}
	cfg := api.ServerConfig{
		MaxConcurrentStreams: c.MaxConcurrentStreams, KeepAliveMinTime: c.KeepAliveMinTime,
		KeepAliveInterval: c.KeepAliveInterval, KeepAliveTimeout: c.KeepAliveTimeout,
		NoGateway: !c.Gateway, Origins: c.Origins, Hosts: c.Hosts, Handlers: handlers, Pages: pages,
		Stuck: f.stuck, Degraded: f.n.reconciler.Check, Ready: f.n.ready,
		GRPCGo: c.ClientTransport == TransportGRPCGo,
		Logger: f.n.log, Registerer: c.Registerer, ExtensiveMetrics: c.ExtensiveMetrics,
	}
	// A cluster that starts with auth serves no anonymous client. One with a certificate may see why the node waits.
	admitsAnonymous := !c.clientsNeedCertificate() || slices.ContainsFunc(slices.Concat(c.ClientListeners, c.HTTPListeners), acceptsPlaintext)
	cfg.NoEarlyOverview = c.InitialRootPasswordFile != "" && admitsAnonymous
	if f.tracer != nil {
		cfg.Trace, cfg.TraceStream, cfg.Sampler = f.tracer.Unary, f.tracer.Stream, f.tracer
	}
	if !c.ClientTLS.Empty() &&
		slices.ContainsFunc(slices.Concat(c.ClientListeners, c.HTTPListeners, c.MetricsListeners), secure) {
		t, err := f.n.trust.ClientListener()
		if err != nil {
			return nil, fmt.Errorf("client TLS: %w", err)
		}
		cfg.TLS = t
	}
	return api.NewServer(cfg, f.services)
}

// stuck returns an error if the process makes no progress and a restart may help.
func (f *frontend) stuck() error { return errors.Join(f.n.groups.Stuck(), f.n.placementGroups.Stuck()) }

// secure reports whether a listener was opened for a URL with TLS.
func secure(l net.Listener) bool {
	s, ok := l.(*Listener)
	return ok && (s.Secure() || s.Both)
}

func acceptsPlaintext(l net.Listener) bool {
	s, ok := l.(*Listener)
	return !ok || !s.Secure() || s.Both
}

// start opens the client listeners, unless the node is headless. Health probes are served at once, and clients once the
// node is ready.
func (f *frontend) start() (err error) {
	c := &f.n.cfg
	if c.Headless {
		return nil
	}
	if err := c.openClientListeners(); err != nil {
		return err
	}
	f.server, err = f.newServer()
	if err != nil {
		return err
	}
	clients, _ := listener.ConnLimits()
	limit := listener.NewLimit(clients, f.n.log)
	f.n.problems.WatchError(limit.Rejections.Err, problem.ConnectionsExhausted, "new client connections are being closed")
	f.n.problems.WatchError(f.server.SparedWatch, problem.MemoryPaused, "clients are waiting for the memory of a paused watch")
	for _, l := range c.ClientListeners {
		if both, ok := l.(*Listener); ok && both.Both {
			f.serve(l, func(l net.Listener) error { return f.server.ServeBoth(limit.On(l, 0)) })
		} else if secure(l) {
			f.serve(l, func(l net.Listener) error { return f.server.ServeTLS(limit.On(l, 0)) })
		} else {
			f.serve(l, func(l net.Listener) error { return f.server.Serve(limit.On(l, 0)) })
		}
	}
	f.serveOwner()
	for _, l := range c.HTTPListeners {
		f.serve(l, func(l net.Listener) error { return f.server.ServeGateway(limit.On(l, 0), secure(l)) })
	}
	for _, l := range c.MetricsListeners {
		f.serve(l,
			func(l net.Listener) error { return f.server.ServeHTTP(limit.On(l, listener.MonitorConns), secure(l)) })
	}
	return nil
}

func (f *frontend) serve(l net.Listener, serve func(net.Listener) error) {
	f.lns = append(f.lns, l)
	f.wg.Go(func() {
		if err := serve(l); err != nil && !errors.Is(err, net.ErrClosed) &&
			!errors.Is(err, http.ErrServerClosed) {
			f.n.fail(fmt.Errorf("serving %v: %w", l.Addr(), err))
		}
	})
}

// stopClients closes the listeners, and waits for the requests of this node's clients.
func (f *frontend) stopClients() error {
	// The server waits for all calls in flight, and watches never finish unless the hub is closed.
	err := errors.Join(f.hub.Close(), f.recovery.Close())
	if f.server != nil {
		err = errors.Join(err, f.server.Close())
	}
	CloseListeners(f.lns)
	f.wg.Wait()
	return err
}

// stopPeersTimeouts is how many election timeouts forwarded requests get to finish. That covers an election.
const stopPeersTimeouts = 3

// stopPeers makes other nodes send their requests elsewhere, and waits for those in flight.
func (f *frontend) stopPeers() {
	n := f.n
	ctx, cancel := context.WithTimeout(context.Background(), stopPeersTimeouts*n.cfg.ElectionTimeout)
	defer cancel()
	if nodes := goaway.Notify(ctx, n.net, n.peers.ids(), n.incarnation); len(nodes) > 0 {
		n.log.Warn("some nodes did not acknowledge the shutdown; their writes in flight may time out", zap.Stringers("nodes", nodes))
	}
}

// close closes each service before those that it needs. Leases are revoked by transactions, and transactions
// that are still being prepared are aborted through the client.
func (f *frontend) close() error {
	f.pieces.tasks.Close()
	return errors.Join(f.backup.Close(), f.source.Close(), f.leases.Close(), f.txns.Close(),
		f.services.Close(), f.client.Close(), f.tracer.Close())
}

// forwardHandler serves the transactions and revocations that this node coordinates for others.
func (f *frontend) forwardHandler() transport.Handler {
	with := router.Coordinators{Txn: f.txns.ExecuteForwarded, Spare: f.txns.HasSpareCapacity, Revoke: f.leases.RevokeForwarded}
	return f.tracer.Serve(f.client.HandleForward(with))
}

// recoverDecision has the transaction service propagate an outcome that the placement group stores.
func (n *Node) recoverDecision(u decider.Unforgotten) {
	n.frontend.txns.Unforgotten(rangegroup.Unforgotten{
		Range: ids.PlacementRange, Attempt: u.Attempt, Anchor: decider.Anchor, Committed: true, Revision: u.Revision,
		Participants: u.Participants, Age: u.Age,
	})
}
