package multiraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/internal/spanindex"
	"github.com/pontoon-kv/pontoon/multiraft/internal/catchup"
	"github.com/pontoon-kv/pontoon/multiraft/internal/pacing"
	"github.com/pontoon-kv/pontoon/multiraft/internal/quiesce"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftnode"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
)

var (
	// ErrClosed is returned by a host that is closing or closed.
	ErrClosed = errors.New("multiraft: host is closed")

	errRemoved = errors.New("replica was removed from this node")
	errStopped = errors.New("replica is corrupt or removed")
)

// Host runs groups over one engine and one transport.
type Host struct {
	cfg           Config
	electionTicks int
	log           *zap.Logger
	metrics       *metrics
	pace          *pace.Meter // of the transport; may be nil
	vouches       *vouch.Collector
	writer        *logWriter
	sender        *snapshot.Sender
	receiver      *snapshot.Receiver
	queue         runQueue

	mu struct {
		sync.RWMutex
		groups  map[ids.RangeID]*Group
		byStart spanindex.Index[*Group] // the same groups
		peers   map[ids.NodeID]int      // other nodes, with the number of groups that have a replica there
		started bool
		closed  bool
		random  *rand.Rand

		// These keep snapshots away from keys that the groups' descriptors do not show; see snapshot_overlap.go.
		reserved  map[*reservation]struct{}
		installed map[ids.RangeID]*ids.Descriptor
	}
	awake struct {
		sync.Mutex
		groups map[*Group]struct{}
	}

	// ticker has the hosts that this host's ticker ticks as well, see Config.TickWith. It holds the lock
	// while it does so.
	ticker struct {
		sync.Mutex
		others []*Host
	}

	absentReplicas absentReplicas

	elections  *pacing.Window[*inbox]
	sleepers   pacing.Waiters[ids.NodeID, *inbox] // sleeping leaders to wake once a node is alive
	wakeUps    pacing.Budget                      // per tick; see wakeUpSpread
	extraBeats pacing.Budget                      // per tick; see quiesce.ExtraMax

	stop     context.CancelFunc // ends the ticker and snapshots
	ctx      context.Context
	ticks    atomic.Int64   // counted by the ticker since the start, from 1 on
	spread   atomic.Int64   // ticks over which the latest WakeNode has spread its elections
	stalls   stallWatch     // belongs to the ticker
	turns    []activity     // of the workers
	sending  sync.RWMutex   // orders the messages of workers after those of coverBacklog
	loops    sync.WaitGroup // ticker and snapshot sender
	workers  sync.WaitGroup
	writing  sync.WaitGroup
	lived    sync.Map // has the ids.NodeID of each peer that the ticker has seen alive since its last nodeDown
	lastTick lastTick // belongs to the ticker
}

// lastTick is what one tick leaves for the next.
type lastTick struct {
	at     time.Time
	groups []*Group // an empty buffer
}

// New checks the configuration and makes a host. The host does nothing before Start.
func New(cfg Config) (*Host, error) {
	if cfg.Node == 0 || cfg.Engine == nil || cfg.Transport == nil {
		return nil, errors.New("multiraft: Config needs Node, Engine and Transport")
	}
	cfg.Workers = cmp.Or(cfg.Workers, max(2, runtime.GOMAXPROCS(0)))
	cfg.HeartbeatInterval = cmp.Or(cfg.HeartbeatInterval, 100*time.Millisecond)
	cfg.ElectionTimeout = cmp.Or(cfg.ElectionTimeout, time.Second)
	cfg.SnapshotBytesPerSecond = cmp.Or(cfg.SnapshotBytesPerSecond, 32<<20)
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	if cfg.Unready == nil {
		cfg.Unready = func(ids.RangeID) bool { return false }
	}
	if cfg.Problems == nil {
		cfg.Problems = new(problem.Board)
	}
	if cfg.Etcd == nil {
		cfg.Etcd = NewEtcdMetrics(nil)
	}
	h := &Host{cfg: cfg, log: cfg.Logger, pace: cfg.Transport.Pace()}
	h.vouches = vouch.NewCollector(h.pace, proveTimeout)
	h.metrics = newMetrics(cfg.HeartbeatInterval)
	h.electionTicks = int(cfg.ElectionTimeout / cfg.HeartbeatInterval)
	if o := cfg.TickWith; o != nil && o.cfg.HeartbeatInterval != cfg.HeartbeatInterval {
		return nil, errors.New("multiraft: hosts that share a ticker must have the same heartbeat interval")
	}
	if cfg.HeartbeatInterval < 0 || h.electionTicks < 2 {
		return nil, fmt.Errorf("multiraft: election timeout %v is less than two heartbeat intervals of %v",
			cfg.ElectionTimeout, cfg.HeartbeatInterval)
	}
	if err := h.metrics.register(cfg.Registerer); err != nil {
		return nil, fmt.Errorf("multiraft: metrics: %w", err)
	}
	seed := cmp.Or(uint64(cfg.Seed), rand.Uint64())
	h.mu.random = rand.New(rand.NewPCG(seed, uint64(cfg.Node)))
	h.mu.groups = make(map[ids.RangeID]*Group)
	h.mu.peers = make(map[ids.NodeID]int)
	h.mu.reserved = make(map[*reservation]struct{})
	h.mu.installed = make(map[ids.RangeID]*ids.Descriptor)
	h.awake.groups = make(map[*Group]struct{})
	h.ticks.Store(1)
	h.turns = make([]activity, cfg.Workers)
	h.queue.init()
	h.elections = pacing.NewWindow(electionsMax, h.electionTicks/2, func(b *inbox) { b.enqueue(command{kind: commandAdmitted}) })
	h.writer = newLogWriter(h)
	h.writer.budget.DiskFree = cfg.Engine.DiskFree
	h.ctx, h.stop = context.WithCancel(context.Background())
	env := snapshot.Env{Engine: cfg.Engine, Logger: h.log, Count: h.metrics.snapshots, Bytes: h.metrics.snapshotBytes}
	h.sender = snapshot.NewSender(env, cfg.Transport, cfg.SnapshotBytesPerSecond)
	h.receiver = snapshot.NewReceiver(env, h.admitSnapshot, h.alive)
	h.receiver.DropHistory = cfg.DropHistory
	cfg.Transport.OnDown(h.nodeDown)
	return h, nil
}

// Start starts the workers and the other loops.
func (h *Host) Start() error {
	with := h.cfg.TickWith
	if with != nil { // its ticker takes the locks in this order
		with.ticker.Lock()
		defer with.ticker.Unlock()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.closed || h.mu.started {
		return errors.New("multiraft: host is already started or closed")
	}
	h.mu.started = true
	h.writing.Go(h.writer.run)
	for i := range h.turns {
		h.workers.Go(func() { h.work(&h.turns[i]) })
	}
	if with != nil {
		with.ticker.others = append(with.ticker.others, h)
	} else {
		h.loops.Go(h.tickAll)
	}
	h.loops.Go(func() { h.sender.Run(h.ctx) })
	return nil
}

// Close stops everything and waits for it. Groups stop without a message to other nodes. Close may be called
// twice.
func (h *Host) Close() error {
	h.mu.Lock()
	h.mu.closed = true
	h.stop()
	h.mu.Unlock()
	if h.cfg.TickWith != nil {
		h.leaveTicker(h.cfg.TickWith)
	}
	h.receiver.Close()
	h.loops.Wait()
	h.queue.close()
	h.workers.Wait()
	h.writer.close()
	h.writing.Wait()
	return nil
}

// Add starts a replica in its group. Any goroutine may call it, before or after Start.
func (h *Host) Add(cfg GroupConfig) (*Group, error) { return h.add(cfg, false) }

// add is Add. fresh means that the replica was just made from a snapshot. Its state machine then first gets a
// call of Restored.
func (h *Host) add(cfg GroupConfig, fresh bool) (*Group, error) {
	g, err := h.newGroup(cfg)
	if err != nil {
		return nil, err
	}
	if fresh {
		g.fresh = &cfg.State
	}
	h.mu.Lock()
	switch {
	case h.mu.closed:
		err = ErrClosed
	case h.mu.groups[g.r] != nil:
		err = fmt.Errorf("multiraft: range %d already has a replica on this node", g.r)
	default:
		// This comes first. As soon as others find the group, it may fall asleep or learn of other replicas.
		h.trackPeersLocked(nil, g.Descriptor())
		h.metrics.moved(roleNone, g.status.Role)
		h.setAwake(g, true)
		h.mu.groups[g.r] = g
		h.mu.byStart.Add(g.Descriptor(), g)
		if !fresh {
			delete(h.mu.installed, g.r) // a reopened replica starts from the stored state
		}
	}
	h.mu.Unlock()
	if err != nil {
		return nil, err
	}
	if fresh {
		g.Schedule()
	}
	if cfg.Campaign {
		g.Campaign()
	} else if cfg.Born {
		g.inbox.enqueue(command{kind: commandProbe})
	}
	return g, nil
}

func (h *Host) newGroup(cfg GroupConfig) (g *Group, err error) {
	s := cfg.State
	if s.Descriptor == nil || s.HardState == nil || s.ConfState == nil || s.Replica == 0 || cfg.StateMachine == nil {
		return nil, errors.New("multiraft: GroupConfig is incomplete")
	}
	g = h.assemble(&s, cfg.StateMachine)
	commit, err := g.log.RecoverCommit(max(s.HardState.GetCommit(), s.Applied.Index))
	if err != nil {
		g.stopCorrupt(err) // the node keeps running its other replicas
	}
	g.appender.hard = newHardState(s.HardState.GetTerm(), s.HardState.GetVote(), commit)
	defer func() { // Raft panics if the log is impossible
		if p := recover(); p != nil {
			g, err = nil, fmt.Errorf("multiraft: range %d: %v", s.Descriptor.ID, p)
		}
	}()
	if err := g.raft.Start(g.appender.hard); err != nil {
		return nil, fmt.Errorf("multiraft: range %d: %w", g.r, err)
	}
	g.authority.promised.Store(g.appender.hard.GetTerm())
	g.status = Status{
		Range: g.r, Replica: g.replica, Role: g.role(), Term: g.appender.hard.GetTerm(),
		Commit: g.appender.hard.GetCommit(), Applied: g.log.Applied.Index, Last: g.log.Last(),
	}
	g.published.store(&g.status)
	return g, nil
}

// assemble creates the parts of a group and connects them. It does no I/O.
func (h *Host) assemble(s *storage.RangeState, sm StateMachine) *Group {
	g := &Group{host: h, r: s.Descriptor.ID, replica: s.Replica, sm: sm, done: make(chan struct{})}
	g.inbox.push = func() { h.queue.push(g) }
	g.members = members{r: g.r, self: s.Replica, node: h.cfg.Node, dropped: h.metrics.droppedNoNode, alive: h.alive}
	g.members.desc.Store(s.Descriptor)
	g.log = raftlog.New(h.cfg.Engine, s, s.HardState)
	g.truncator = truncator{
		Truncator:     raftlog.NewTruncator(g.log, &h.writer.budget, h.metrics.truncations),
		raft:          &g.raft,
		heartbeats:    &g.sender.heartbeats,
		copies:        &g.snapshots.copies,
		role:          &g.status.Role,
		electionTicks: h.electionTicks,
	}
	g.truncator.SnapshotBytes = h.cfg.SnapshotBytes
	g.raft = raftnode.New(raftnode.Config{
		ID: uint64(g.replica), ElectionTicks: h.electionTicks, Log: g.log, Alive: g.members.lives,
		Logger: raftLogger{h.log.Sugar().With("range", uint64(g.r))},
	})
	g.appender = appender{writer: h.writer, log: g.log, truncator: &g.truncator.Truncator, members: &g.members, inbox: &g.inbox}
	g.toApply = applyQueue{log: g.log, metrics: h.cfg.Etcd}
	g.tracer = tracer{trace: h.cfg.Trace, members: &g.members}
	g.sender = sender{members: &g.members, replicated: &g.truncator.Replicated}
	g.election = elector{raft: &g.raft, log: g.log, members: &g.members, window: h.elections, inbox: &g.inbox}
	g.sleep = sleeper{awake: true, waiters: &h.sleepers, inbox: &g.inbox}
	g.snapshots = snapshotSource{
		sender: h.sender, members: &g.members, status: &g.published, inbox: &g.inbox, bytes: h.cfg.SnapshotBytes,
		copies:      catchup.Copies{Range: g.r, ElectionTicks: h.electionTicks, Problems: h.cfg.Problems},
		heartbeats:  &g.sender.heartbeats,
		quarantined: sm.Quarantined,
	}
	return g
}

// Remove stops a replica. It waits until no worker uses the replica and none of its data is on the way to the
// log. If the host closes meanwhile, that is not certain. Then Remove returns ErrClosed, and the replica's
// data must stay. It must not be called from a StateMachine method.
func (h *Host) Remove(r ids.RangeID) error {
	h.mu.Lock()
	g := h.mu.groups[r]
	if h.mu.closed {
		h.mu.Unlock()
		return ErrClosed
	}
	delete(h.mu.groups, r)
	h.mu.byStart.Remove(r)
	running := h.mu.started
	if g != nil {
		g.inbox.removing.Store(true) // before any worker can begin
		defer h.reserveLocked(g)()   // its last turn may still apply a split
	}
	h.mu.Unlock()
	if g == nil {
		return fmt.Errorf("multiraft: range %d has no replica on this node", r)
	}
	if !running {
		h.trackPeers(g.Descriptor(), nil)
		h.setAwake(g, false)
		return nil
	}
	g.inbox.raise(evRemove)
	select {
	case <-g.done:
		return nil
	case <-h.ctx.Done():
		return ErrClosed
	}
}

// Group returns the replica of a range on this node, or nil.
func (h *Host) Group(r ids.RangeID) *Group {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.mu.groups[r]
}

func (h *Host) all() []*Group {
	h.mu.RLock()
	defer h.mu.RUnlock()
	groups := make([]*Group, 0, len(h.mu.groups))
	for _, g := range h.mu.groups {
		groups = append(groups, g)
	}
	return groups
}

// HandleRaft accepts the messages of one frame. It never blocks. A message creates no replica. It is dropped
// if its replica is not on this node, or if the group's inbox is full.
func (h *Host) HandleRaft(from ids.NodeID, msgs []*pontoonpb.RaftMessage) {
	h.metrics.received.Add(float64(len(msgs)))
	// Writers do not wait for a single follower. It falls behind, rather than stall all groups of its node.
	full := h.writer.backlog.Load() > backlogBytesMax || h.cfg.Engine.IO.NearStall()
	for _, m := range msgs {
		g := h.Group(ids.RangeID(m.GetRangeId()))
		switch {
		case g == nil || g.replica != ids.ReplicaID(m.GetToReplica()):
			h.metrics.droppedUnknown.Inc()
			switch {
			case g == nil && h.cfg.AcceptSnapshot != nil:
				h.absentReplicas.answer(h, from, m)
			case g != nil && g.replica < ids.ReplicaID(m.GetToReplica()) && h.cfg.OnRemoved != nil:
				h.cfg.OnRemoved(g.r, g.replica) // the range already has another replica on this node
			}
		case full && len(m.GetMessage()) > 1024:
			h.metrics.droppedFull.Inc()
		default:
			if turn, ok := g.inbox.addMessage(inMessage{from, m.GetMessage()}); !ok {
				h.metrics.droppedFull.Inc()
			} else if turn {
				g.inbox.raise(evInbox)
			}
		}
	}
}

// WakeNode reports that a node died or restarted, so that the groups it led need new leaders. Any goroutine
// may call it. Its cost is proportional to the number of groups on this node.
func (h *Host) WakeNode(n ids.NodeID) {
	var led []*Group
	for _, g := range h.all() {
		// A replica without a known leader may have restarted just before. Its leader may have been on that
		// node.
		_, there := g.Descriptor().On(n)
		switch l := ids.NodeID(g.leaderNode.Load()); {
		case l == n || l == 0 && there:
			led = append(led, g)
		case l == h.cfg.Node && there && !g.members.hasQuorum():
			h.sleepers.Add(l, &g.inbox) // it has to step down
		}
	}
	spread := min(time.Duration(len(led))*wakeSpread, h.cfg.ElectionTimeout/2)
	ticks := int(spread / h.cfg.HeartbeatInterval)
	h.spread.Store(int64(ticks))
	for _, g := range led {
		delay := 0
		if ticks > 0 {
			h.mu.Lock()
			delay = h.mu.random.IntN(ticks)
			h.mu.Unlock()
		}
		g.inbox.enqueue(command{kind: commandLeaderDead, node: n, delay: delay})
	}
}

// tickAll ticks this host and those that share its ticker.
func (h *Host) tickAll() {
	t := clock.NewTicker(h.cfg.HeartbeatInterval)
	defer t.Stop()
	for {
		select {
		case <-h.ctx.Done():
			return
		case <-t.C:
			t.Next()
		}
		h.tick()
		h.ticker.Lock()
		for _, other := range h.ticker.others {
			other.tick()
		}
		h.ticker.Unlock()
	}
}

// leaveTicker ends the ticks by another host. No tick of this host is running when it returns.
func (h *Host) leaveTicker(of *Host) {
	of.ticker.Lock()
	defer of.ticker.Unlock()
	of.ticker.others = slices.DeleteFunc(of.ticker.others, func(x *Host) bool { return x == h })
}

// tick sends ticks to awake groups and watches which nodes are alive.
func (h *Host) tick() {
	h.ticks.Add(1)
	h.wakeUps.Refill(max(1, int(h.cfg.HeartbeatInterval/wakeUpSpread)))
	h.extraBeats.Refill(quiesce.ExtraMax)
	h.elections.Tick()
	h.watchNodes()
	h.watchStalls()
	groups := h.lastTick.groups[:0]
	h.awake.Lock()
	for g := range h.awake.groups {
		groups = append(groups, g)
	}
	h.awake.Unlock()
	h.countLate(groups)
	h.coverBacklog(groups)
	for _, g := range groups {
		g.inbox.raise(evTick)
	}
	clear(groups)
	h.lastTick.groups = groups
}

// nodeDown starts elections for the groups that an unreachable node has led.
func (h *Host) nodeDown(n ids.NodeID) {
	h.lived.Delete(n)
	if h.alive(n) {
		return // it is back already
	}
	h.mu.RLock()
	shared := h.mu.peers[n] > 0 && !h.mu.closed
	if shared { // under the lock, because Close waits for the goroutine that logs
		h.mention(zap.InfoLevel, "node is unreachable; its ranges need new leaders", zap.Stringer("node", n))
	}
	h.mu.RUnlock()
	if shared {
		h.WakeNode(n)
	}
}

// watchNodes wakes the leaders that wait for a node's return. It also catches the losses that come without an event:
// those of fenced nodes.
func (h *Host) watchNodes() {
	h.mu.RLock()
	peers := make([]ids.NodeID, 0, len(h.mu.peers))
	for n := range h.mu.peers {
		peers = append(peers, n)
	}
	h.mu.RUnlock()
	for _, n := range peers {
		switch _, lived := h.lived.Load(n); {
		case h.alive(n):
			if !lived {
				h.lived.Store(n, nil)
			}
			h.wakeSleepers(n)
		case lived:
			h.nodeDown(n)
		}
	}
	h.wakeSleepers(h.cfg.Node)
}

// wakeSleepers wakes some of the leaders that wait for a live node.
func (h *Host) wakeSleepers(n ids.NodeID) {
	for _, b := range h.sleepers.Take(n, &h.wakeUps) {
		b.enqueue(command{kind: commandWake})
	}
}

func (h *Host) alive(n ids.NodeID) bool {
	return n == h.cfg.Node || n != 0 && h.cfg.Transport.Alive(n)
}

// trackPeers replaces the nodes of an old descriptor by those of a new one in peers. Either may be nil.
func (h *Host) trackPeers(old, now *ids.Descriptor) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.trackPeersLocked(old, now)
}

func (h *Host) trackPeersLocked(old, now *ids.Descriptor) {
	count := func(d *ids.Descriptor, by int) {
		if d == nil {
			return
		}
		for _, r := range d.Replicas {
			if r.Node == h.cfg.Node {
				continue
			}
			if h.mu.peers[r.Node] += by; h.mu.peers[r.Node] <= 0 {
				delete(h.mu.peers, r.Node)
			}
		}
	}
	count(now, 1)
	count(old, -1)
}

func (h *Host) setAwake(g *Group, awake bool) {
	h.awake.Lock()
	defer h.awake.Unlock()
	if awake {
		h.awake.groups[g] = struct{}{}
	} else {
		delete(h.awake.groups, g)
	}
	h.metrics.awake.Set(float64(len(h.awake.groups)))
}
