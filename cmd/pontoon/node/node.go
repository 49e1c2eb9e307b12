package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/api"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/cluster/kube"
	"github.com/pontoon-kv/pontoon/cluster/membership"
	"github.com/pontoon-kv/pontoon/cluster/peerurl"
	"github.com/pontoon-kv/pontoon/cluster/readiness"
	"github.com/pontoon-kv/pontoon/cluster/removal"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/authcache"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/heatlog"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node/internal/nodetls"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/peer/identity"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/gate"
	"github.com/pontoon-kv/pontoon/multiraft/transport/mesh"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/agent"
	"github.com/pontoon-kv/pontoon/placement/agent/reconcile"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/gossip"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
)

// Node is one running node. Its services are listed in the order in which they start. They stop in reverse
// order.
type Node struct {
	cfg  Config
	log  *zap.Logger
	id   bootstrap.Identity
	boot *bootstrap.Bootstrapper // nil unless this start creates the cluster

	memory          *budget.Broker // the memory budget of requests
	etcd            etcdMetrics
	incarnation     uint64
	data            *storage.Engine
	placementEngine *storage.Engine
	guard           *identity.Guard
	disconnect      func(ids.NodeID) // does nothing if the transport cannot
	mesh            *mesh.Mesh
	net             gate.Network // the mesh, for the peers that the guard lets through
	pace            pace.Meter
	wall            *walltime.Clock
	gossip          *gossip.Gossip
	placementGroups *multiraft.Host // runs range 1 on placementEngine
	placement       *placement.Service
	client          *placement.Client
	members         *membership.Manager
	joins           *bootstrap.JoinService
	publisher       *kube.Publisher // may be nil
	users           *authcache.Cache
	groups          *multiraft.Host
	ranges          *rangegroup.Host
	reconciler      *reconcile.Reconciler
	audit           *audit.Log
	frontend        *frontend
	agent           *agent.Agent
	quotas          quota.Table
	heat            *heatlog.Log
	problems        problem.Board

	peers       peers
	removed     atomic.Bool // the cluster has removed this node
	claims      removal.Claims
	claimed     chan struct{} // wakes runClaims
	rejectedBy  bootstrap.Rejections
	pendingRaft bootstrap.PendingRaftMessages
	registrar   registrar
	address     peerurl.Address
	trust       *nodetls.Trusts

	run struct { // background loops
		ctx    context.Context
		cancel context.CancelFunc
		wg     sync.WaitGroup
	}
	support *tasks.Group // loops that requests depend on; they stop after the others
	ready   chan struct{}
	failed  chan error
	closing sync.Once
	closed  error
}

// ErrRemoved stops a node that was removed from its cluster, and fails every later start on its data directory. It does
// not indicate a fault.
var ErrRemoved = errors.New("this node was removed from the cluster; to rejoin as a new node, start it with an empty --data-dir and --join, " +
	"or with --initial-cluster-state=existing after `etcdctl member add`")

// ErrFenced stops a node that its peers reject as removed, usually after a range recovery, if it reaches no quorum that
// could confirm that. It matches ErrRemoved, so test for it first: nothing is stored, the next start tries again, and
// the data may have acknowledged writes that the peers lack.
var ErrFenced error = fencedError{}

type fencedError struct{}

func (fencedError) Is(target error) bool { return target == ErrRemoved }

func (fencedError) Error() string {
	return "peers reject this node as removed, as they do after pontoon range recover, and it reaches no quorum of its own; " +
		"its data is unchanged and may have writes that they lack; to join them as a new node, start it with an empty --data-dir and --join"
}

// New opens the data directory and creates the node's services. At the first start it also creates the
// directory. Nothing runs yet.
func New(cfg Config) (_ *Node, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	if cfg.Clock == nil {
		cfg.Clock = clock.Machine{}
	}
	if cfg.Registerer == nil {
		reg := prometheus.NewRegistry()
		cfg.Registerer, cfg.Gatherer = reg, reg
	}
	n := &Node{cfg: cfg, log: cfg.Logger, ready: make(chan struct{}), failed: make(chan error, 1), support: tasks.New(0)}
	n.registrar, n.claimed = registrar{n: n, gate: readiness.New(), listChanged: make(chan struct{}, 1)}, make(chan struct{}, 1)
	n.claims.Register(cfg.Registerer)
	n.trust = nodetls.New(n.cfg.tls(), n.log, cfg.Registerer)
	n.run.ctx, n.run.cancel = context.WithCancel(auth.AsNode(context.Background()))
	n.memory = budget.New(n.cfg.divideMemory(n.log).requests)
	n.memory.Register(n.cfg.Registerer)
	n.problems.Register(cfg.Registerer)
	n.etcd = newEtcdMetrics(n.cfg.Registerer)
	defer func() {
		if err != nil {
			_ = n.Close()
		}
	}()
	if err := n.openEngines(); err != nil {
		return nil, err
	}
	if err := openMemberList(n); err != nil {
		return nil, err
	}
	n.wall = newWallClock(n)
	if err := n.openTransport(); err != nil {
		return nil, err
	}
	if err := n.openPlacement(); err != nil {
		return nil, err
	}
	n.heat = openHeat(n)
	if err := n.openRanges(); err != nil {
		return nil, err
	}
	n.reconciler = newReconciler(n)
	n.openAudit()
	if err := n.openFrontend(); err != nil {
		return nil, err
	}
	n.openAgent()
	n.audit.RecordStart()
	return n, nil
}

func (n *Node) fail(err error) {
	if errors.Is(err, ErrRemoved) && !errors.Is(err, ErrFenced) {
		n.removed.Store(true)
		if n.cfg.SameForAll() && !n.isReady() { // it was removed while it was down
			err = ErrAnew
		}
	}
	select {
	case n.failed <- err:
	default:
	}
}

// exitOnStall stops a node whose Raft groups no longer make progress. Other nodes lead its ranges by then, and its
// clients have to move to them too.
func (n *Node) exitOnStall(err error) {
	n.fail(fmt.Errorf("the node is exiting after a fatal error: %w; check its disk, then restart it", err))
}

// label separates the metrics of the placement group from those of the other groups.
func (n *Node) label(group string) prometheus.Registerer {
	return prometheus.WrapRegistererWith(prometheus.Labels{"group": group}, n.cfg.Registerer)
}

func (n *Node) openTransport() (err error) {
	n.registrar.hintAddresses()
	if err := openGuard(n); err != nil {
		return err
	}
	p := TransportParams{
		ClusterID: n.id.WireID(), Self: n.id.Node, DiskID: n.id.DiskID, Incarnation: n.incarnation,
		Resolve: n.peers.resolve, Fallbacks: n.peers.fallbacks, Secure: n.peers.secure, CheckPeer: n.checkPeer, Handshake: n.guard,
		LivenessTimeout: n.cfg.ElectionTimeout, OnRejected: n.rejected,
	}
	if n.mesh, err = n.newMesh(p); err != nil {
		return err
	}
	n.net = gate.Wrap(n.mesh, n.guard)
	n.net.HandleRaft(func(from ids.NodeID, msgs []*pontoonpb.RaftMessage) {
		if !n.pendingRaft.Add(from, msgs) {
			n.handleRaft(from, msgs)
		}
	})
	n.net.Handle(transport.MethodSnapshot, n.handleSnapshot)
	n.registrar.openChecker()
	n.net.OnIncarnation(gossiper{n}.restarted)
	gossiper{n}.open()
	return nil
}

// handleRaft passes a frame's messages to the placement group and to the other groups.
func (n *Node) handleRaft(from ids.NodeID, msgs []*pontoonpb.RaftMessage) {
	rest := msgs[:0]
	var system []*pontoonpb.RaftMessage
	for _, m := range msgs {
		if ids.RangeID(m.RangeId) == ids.PlacementRange {
			system = append(system, m)
		} else {
			rest = append(rest, m)
		}
	}
	if len(system) > 0 {
		n.placementGroups.HandleRaft(from, system)
	}
	if len(rest) > 0 {
		n.groups.HandleRaft(from, rest)
	}
}

// handleSnapshot passes a Raft snapshot RPC to the host that has the range.
func (n *Node) handleSnapshot(from ids.NodeID, payload []byte, reply func([]byte, error)) {
	h := n.groups
	if n.pendingRaft.Holding() {
		reply(nil, &ids.WrongRangeError{Range: multiraft.SnapshotRange(payload)})
		return
	}
	if multiraft.SnapshotRange(payload) == ids.PlacementRange {
		h = n.placementGroups
	}
	h.HandleSnapshot(from, payload, func(response []byte, err error) {
		if err != nil {
			n.reconciler.Kick() // an obsolete replica may be in the way
		}
		reply(response, err)
	})
}

// proveHandler passes a request for a vouch (see the glossary) to the host that has the range.
func proveHandler(n *Node) transport.Handler {
	var load vouch.Load
	return func(from ids.NodeID, payload []byte, reply func([]byte, error)) {
		switch r, _, _ := vouch.DecodeRequest(payload); {
		case r == ids.PlacementRange:
			n.placementGroups.HandleProve(from, payload, load.Observe(from, reply))
		case n.pendingRaft.Holding():
			reply(nil, &ids.WrongRangeError{Range: r})
		default:
			n.groups.HandleProve(from, payload, reply)
		}
	}
}

func (n *Node) openPlacement() (err error) {
	c := &n.cfg
	proof := placement.ProofLease
	if c.SequencerProof == ProofQuorum {
		proof = placement.ProofQuorum
	}
	n.placementGroups, err = multiraft.New(multiraft.Config{
		Node: n.id.Node, Engine: n.placementEngine, Transport: n.net, Workers: 1,
		HeartbeatInterval: c.HeartbeatInterval, ElectionTimeout: c.ElectionTimeout, Seed: c.Seed,
		AcceptSnapshot: func(s storage.RangeState) (multiraft.StateMachine, error) { return n.placement.Accept(s) },
		OnRemoved: func(r ids.RangeID, replica ids.ReplicaID) {
			n.placement.Removed(replica, func() error { return n.placementGroups.Remove(r) })
		},
		OnStuck: n.exitOnStall, Problems: &n.problems, Trace: c.RaftTrace,
		Logger: n.log, Registerer: n.label("placement"), Etcd: n.etcd.raft,
	})
	if err != nil {
		return err
	}
	n.net.Handle(transport.MethodProve, proveHandler(n))
	n.placement, err = placement.New(placement.Config{
		Node: n.id.Node, Engine: n.placementEngine, Clock: c.Clock, LeaseDuration: c.ElectionTimeout, Proof: proof,
		Transport: n.net, Wall: n.wall, Unforgotten: n.recoverDecision, OnMembership: n.peers.Wake,
		Logger: n.log, Registerer: c.Registerer,
		Control: control.Config{
			Seen: gossiper{n}.seen, Executor: executor{n}, Balance: c.balance(), Retention: c.AutoCompaction.policy(),
			InheritAudit: auditHandover{n}.inherit, AuditSealTime: audit.SealTime,
		},
	})
	if err != nil {
		return err
	}
	n.client, err = placement.NewClient(placement.ClientConfig{
		Node: n.id.Node, Incarnation: n.incarnation, Nodes: n.id.Placement, Local: n.placement, Wall: n.wall,
		LeaseDuration: c.ElectionTimeout, Transport: n.net, Logger: n.log, Registerer: c.Registerer,
	})
	if err != nil {
		return err
	}
	n.publisher = newPublisher(n)
	n.joins = newJoinService(n)
	n.members = newMembers(n)
	n.users = newUsers(n)
	n.quotas.TenantHistory = n.users.TenantHistory
	n.net.Handle(transport.MethodAuthNotice, n.client.HandleAuthNotice)
	return nil
}

func (n *Node) openRanges() (err error) {
	c := &n.cfg
	n.groups, err = multiraft.New(multiraft.Config{
		Node: n.id.Node, Engine: n.data, Transport: n.net, Workers: c.Workers,
		SnapshotBytesPerSecond: c.SnapshotBytesPerSecond,
		SnapshotBytes:          func(r ids.RangeID) int64 { return int64(n.ranges.DataSize(r).Bytes) },
		// While a member is down, compacted history stays for minutes. The replicas that have caught up would fill the disk
		// with it, at the expense of those that have not.
		DropHistory: func(ctx context.Context) { n.frontend.services.CollectCompacted(ctx) },

		AcceptSnapshot:    func(s storage.RangeState) (multiraft.StateMachine, error) { return n.ranges.Accept(s) },
		Displace:          func(d *ids.Descriptor) ([]ids.RangeID, error) { return n.ranges.Displace(d) },
		OnRemoved:         func(r ids.RangeID, replica ids.ReplicaID) { n.ranges.Removed(r, replica) },
		Unready:           func(ids.RangeID) bool { return n.registrar.gate.LacksBaseline() },
		OnStuck:           n.exitOnStall,
		Problems:          &n.problems,
		HeartbeatInterval: c.HeartbeatInterval, ElectionTimeout: c.ElectionTimeout, Seed: c.Seed,
		TickWith: n.placementGroups, Vouch: n.vouches, OnLogWrite: c.logCheck(), Trace: c.RaftTrace,
		Logger: n.log, Registerer: n.label("data"), Etcd: n.etcd.raft,
	})
	if err != nil {
		return err
	}
	room := c.Room
	if room == nil {
		room = func() int64 { return n.agent.Room() }
	}
	cfg := rangegroup.Config{Node: n.id.Node, Retention: c.Retention, Logger: n.log}
	n.ranges, err = rangegroup.New(cfg, rangegroup.Deps{
		Engine: n.data, Groups: n.groups, Sequencer: n.client, Clock: c.Clock,
		Metrics: rangegroup.NewMetrics(c.Registerer), Quotas: &n.quotas, Heat: n.heat.Sampler, Memory: n.memory,
		// The agent is created later than the ranges. Before Start, nothing calls these functions.
		Changed: func(leads bool, ds ...*ids.Descriptor) { n.agent.Changed(leads, ds...) },
		Led: func(c rangegroup.Led) {
			n.agent.Led(c)
			if c.By == 0 && !c.Gone {
				n.reconciler.Kick() // the replica may have stopped, or missed a replica change
			}
		},
		Frozen:   func(d *ids.Descriptor) { n.agent.Frozen(d) },
		Problems: &n.problems,
		Doomed:   func(d *ids.Descriptor) bool { return n.frontend.recovery.Doomed(d) },
		Full:     func() bool { return n.agent.AnyFull() },

		Room:     room,
		KeepFrom: func(ctx context.Context) ids.Revision { return n.frontend.services.KeepFrom(ctx) },
	})
	return err
}

// openAgent creates the agent, which depends on all other services.
func (n *Node) openAgent() {
	c := &n.cfg
	cpus, machineBusy := c.CPUs, (func() float64)(nil)
	if cpus == nil {
		cpus, machineBusy = cpu.NewMeter().Read, cpu.NewMachine().Busy
	}
	n.agent = agent.New(agent.Config{
		Node: n.id.Node, ElectionTimeout: c.ElectionTimeout, QuotaBytes: c.QuotaBytes, Balance: c.balance(),
		Version: c.Version, Features: catalog.Features(), Logger: n.log,
	}, agent.Deps{
		Engine: n.data, Ranges: n.ranges, Placement: n.client, Client: n.frontend.client, Peers: peerView{n},
		Transport: n.net, CheckRange: n.frontend.services.CheckRange, CorruptAlarms: api.CorruptAlarms,
		Quotas: &n.quotas, CountWatchers: n.frontend.services.CountWatchers,
		Adoptions: n.frontend.adoptions, Rates: n.frontend.services.Rates, Sending: n.groups.Sending, CPUs: cpus,
		Links: n.mesh.Links, SyncLatency: n.groups.SyncLatency, QueueWait: n.groups.QueueWait, MachineBusy: machineBusy,
		Failed: func() []*pontoonpb.FailedReplica { return failedReplicas(n) }, Problems: n.problems.List,
		SetSnapshotRate: n.groups.SetSnapshotRate, SampledWrites: n.frontend.services.SampledWrites,
	})
}

// Start serves peers and health probes at once, and clients as soon as the cluster works. It does not wait for other
// nodes. Ready is closed when clients are served. If that can never happen, Err delivers the reason.
func (n *Node) Start(ctx context.Context) error {
	if err := n.frontend.start(); err != nil {
		return err
	}
	watchProblems(n)
	if n.boot != nil {
		return errors.Join(n.bootstrapCluster(), ctx.Err())
	}
	return errors.Join(n.startServices(), ctx.Err())
}

// startServices starts the Raft groups and the background loops. The identity must be saved.
func (n *Node) startServices() error {
	n.agent.CheckSpace()                                   // other nodes may need the result before the first report
	if err := n.peers.ReadReplica(n.run.ctx); err != nil { // it may be ahead of the stored list
		return err
	}
	if err := n.startPeers(); err != nil {
		return err
	}
	n.support.Run(n.users.Run)
	n.support.Run(n.users.Floors.Run)
	n.spawn(n.registrar.runRegistration)
	n.spawn(n.registrar.runMemberList)
	n.spawn(claimChecker{n}.runClaims)
	n.spawn(n.frontend.recovery.Resume)
	n.spawn(n.runQuarantine)
	n.support.Run(gossiper{n}.run)
	n.support.Run(n.mesh.Run)
	n.spawn(func(ctx context.Context) {
		cpus := n.cfg.CPUs
		if cpus == nil {
			cpus = cpu.NewMeterOver(pace.AdjustEvery / 2).Read
		}
		n.pace.Govern(ctx, cpus, n.cfg.HeartbeatInterval/4)
	})
	n.spawn(n.agent.Run)
	n.spawn(n.reconciler.Run)
	if !n.cfg.AutoCompaction.Never {
		n.spawn(n.frontend.compactor.Run)
	}
	n.spawn(n.frontend.runLeaseSweeps)
	n.spawn(n.frontend.pieces.keeper.Run)
	n.support.Run(n.frontend.fences.Run)
	n.spawn(n.frontend.standbys.Run)
	n.spawn(n.heat.Run)
	n.spawn(claimRecorder(n).Run)
	return nil
}

// startPeers starts the replicas, and the services that other nodes call.
func (n *Node) startPeers() error {
	if n.placement.Present() {
		g, err := n.placementGroups.Add(multiraft.GroupConfig{
			State: n.placement.State(), StateMachine: n.placement.StateMachine(),
			Campaign: n.campaignsAtStart(n.placement.State().Descriptor),
		})
		if err != nil {
			return err
		}
		n.placement.Start(g)
	}
	states, err := n.data.Ranges()
	if err != nil {
		return err
	}
	for _, s := range states {
		if err := n.ranges.Add(s, n.campaignsAtStart(s.Descriptor)); err != nil {
			return err
		}
	}
	if err := n.frontend.txns.Start(); err != nil {
		return err
	}
	if err := n.frontend.leases.Start(); err != nil {
		return err
	}
	if err := n.frontend.hub.Start(); err != nil {
		return err
	}
	if n.boot == nil || !n.boot.Plan.HasPeers() { // else bootstrapCluster has started it already
		if err := n.net.Start(); err != nil {
			return err
		}
	}
	n.pendingRaft.Release(n.handleRaft)
	if err := n.placementGroups.Start(); err != nil {
		return err
	}
	if err := n.groups.Start(); err != nil {
		return err
	}
	n.client.Start()
	if err := n.ranges.Start(); err != nil {
		return err
	}
	return n.gossip.Start()
}

// campaignsAtStart reports whether this node should campaign for a range without waiting for an election timeout. A
// sole replica always does, and at bootstrap so does the range's preferred leader.
func (n *Node) campaignsAtStart(d *ids.Descriptor) bool {
	if len(d.Replicas) == 1 {
		return true
	}
	if n.boot == nil {
		return false
	}
	first := d.Replicas[0].Node
	if n.cfg.LeaderPolicy == LeadersSpread {
		first = d.Replicas[uint64(d.ID)%uint64(len(d.Replicas))].Node
	} else if _, ok := d.On(n.id.Placement[0]); ok {
		first = n.id.Placement[0]
	}
	return first == n.id.Node
}

func (n *Node) spawn(f func(context.Context)) {
	n.run.wg.Go(func() {
		f(n.run.ctx)
	})
}

// Ready is closed when clients are served.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// Err delivers a fatal error. The node must then be closed.
func (n *Node) Err() <-chan error { return n.failed }

// ID returns the node's ID, which is etcd's member ID.
func (n *Node) ID() ids.NodeID { return n.id.Node }

// Transfer asks a range that this node leads to move its leadership to another node; see
// rangegroup.Host.Transfer.
func (n *Node) Transfer(r ids.RangeID, to ids.NodeID) { n.ranges.Transfer(r, to) }

// Sequencer returns the node that this one considers the sequencer, or 0 until one is found.
func (n *Node) Sequencer() ids.NodeID { return n.client.SequencerNode() }

// Statuses returns the states of the local replicas.
func (n *Node) Statuses() []rangegroup.Status { return n.ranges.Statuses() }

func (n *Node) isReady() bool {
	select {
	case <-n.ready:
		return true
	default:
		return false
	}
}

var _ transport.Transport = PeerTransport(nil)
