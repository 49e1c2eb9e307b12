package placement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/revision/decider"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/control"
	"github.com/pontoon-kv/pontoon/placement/internal/session"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// defaultLease is the default duration of the sequencer's leader lease (Config.LeaseDuration). It equals the election
// timeout.
const defaultLease = time.Second

// proposalsMax limits the calls that wait to be proposed.
const proposalsMax = 1024

// expiries are the leader's timers for records that end unless their owners renew or use them.
type expiries struct {
	holds    map[uint64]holdWatch
	prefixes map[uint64]time.Duration // by the ID of a pontoonpb.TenantReservation
}

// Service is one replica of the placement group: the catalog and, while it leads, the sequencer.
//
// The caller calls New, then multiraft.Host.Add with StateMachine, then Start. It calls Close before it
// closes the group's host.
//
// mu guards the catalog. Under it, only the catalog, the clock and the sequencer's machine are called. Exchanges
// and proofs never take it.
type Service struct {
	cfg     Config
	log     *zap.Logger
	seq     exchangeServer
	calls   callQueue
	present atomic.Bool // mu.voters is not empty; written under mu

	mu struct {
		sync.Mutex
		catalog   *catalog.Catalog
		leading   bool
		leader    ids.NodeID // of the group, as far as known; 0 if unknown
		voters    []ids.ReplicaDesc
		proposals []proposal
		adoptions adoptions
		releasing bool          // set by Release: the sequencer never takes a lease again
		handing   bool          // the leadership is being transferred: no lease is taken meanwhile
		keepUntil time.Duration // no transfer before this time, because the last one failed
		jump      dueJump
		expiries  expiries
		logged    uint64 // the newest epoch whose start was logged
		closed    bool

		membersIndex uint64 // see Membership.Index
	}
	control   *control.Service
	decisions decisions
	session   atomic.Pointer[session.Session] // of this node's client, if it has one

	// The group's worker owns these.
	state   storage.RangeState
	term    uint64
	waiters map[uint64]waiter // by log index
	reads   pendingReads

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	done   sync.WaitGroup
}

// proposal is a command from a caller that waits to be proposed, a change of the group's own replicas, a linearizable read,
// or a step of a transaction.
type proposal struct {
	command  *pontoonpb.PlacementCommand
	replicas *pontoonpb.ChangeReplicasRequest
	read     bool
	step     *decider.Request
	done     func(catalog.Result)

	condition *pontoonpb.SettingsCondition // of a put of a setting, or of a compaction; nil: none
}

// waiter waits for a log entry to be applied.
type waiter struct {
	term     uint64
	replicas bool // the entry is expected to be a configuration change
	done     func(catalog.Result)

	affectsConditions bool // the entry may change settings or the state of a node; see catalogIsCurrent
}

// errUnknown is the outcome of a proposal if its leader's term ended first.
var errUnknown = &ids.AmbiguousError{
	Range:  ids.PlacementRange,
	Reason: "the placement leader changed before the command was applied",
}

// InitEngine writes a replica's first state and the bootstrap catalog to its engine, durably. If the engine
// already holds a replica, it does nothing.
func InitEngine(e *storage.Engine, s storage.RangeState, b Bootstrap) error {
	have, err := e.Ranges()
	if err != nil || len(have) > 0 {
		return err
	}
	// On this engine the catalog fills the whole key space. With a span, it can be snapshotted like any other
	// range.
	d := *s.Descriptor
	d.Span = ids.SystemSpan
	s.Descriptor = &d
	w := storage.NewWriteSet()
	for _, r := range catalog.New(b).Records() {
		w.PutSystem(r.Key, r.Value)
	}
	batch := e.NewBatch()
	defer batch.Close()
	batch.CreateRange(s)
	if err := batch.ApplyWrites(w.Bytes()); err != nil {
		return err
	}
	return batch.Commit(true)
}

// New loads the catalog and registers the placement methods with the transport. The service does nothing until Start.
// If the engine has no replica, the service redirects callers to other nodes until the group creates one here (Accept).
func New(cfg Config) (*Service, error) {
	if cfg.Node == 0 || cfg.Engine == nil || cfg.Clock == nil || cfg.Transport == nil {
		return nil, errors.New("placement: Config needs Node, Engine, Clock and Transport")
	}
	if cfg.OnMembership == nil || cfg.Unforgotten == nil {
		return nil, errors.New("placement: Config needs OnMembership and Unforgotten")
	}
	if cfg.LeaseDuration == 0 {
		cfg.LeaseDuration = defaultLease
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	s := &Service{cfg: cfg, log: cfg.Logger, waiters: map[uint64]waiter{}}
	var err error
	if s.control, err = newControl(s); err != nil {
		return nil, err
	}
	s.reads.waiting = map[string]func(catalog.Result){}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	if err := s.load(); err != nil {
		return nil, err
	}
	s.seq.init(&cfg, s.mu.catalog.Sequencer(), s.freshLocked())
	if cfg.Registerer != nil {
		cfg.Registerer.MustRegister(&serviceMetrics{s})
	}
	cfg.Transport.Handle(transport.MethodExchange, s.seq.handle)
	s.calls.serve = s.handleCall
	cfg.Transport.Handle(transport.MethodPlacement, s.calls.handle)
	return s, nil
}

// load reads the replica's state and the catalog from the engine.
func (s *Service) load() error {
	ranges, err := s.cfg.Engine.Ranges()
	if err != nil {
		return err
	}
	for _, r := range ranges {
		if r.Descriptor.ID == ids.PlacementRange {
			s.state = r
		}
	}
	if s.state.Descriptor == nil {
		s.mu.catalog = catalog.NewLoader().Catalog()
		return nil
	}
	if s.mu.jump.past, err = loadJumpPast(s.cfg.Engine); err != nil {
		return err
	}
	b, err := loadCatalog(s.cfg.Engine)
	if err != nil {
		return err
	}
	s.mu.catalog = b
	s.setVotersLocked(s.state.Descriptor.Replicas)
	s.membershipChangedLocked(s.state.Applied.Index)
	return nil
}

// replaceLocked installs a catalog that was reloaded from the engine.
func (s *Service) replaceLocked(k *catalog.Catalog, voters []ids.ReplicaDesc) {
	s.mu.catalog = k
	s.setVotersLocked(voters)
	s.membershipChangedLocked(s.state.Applied.Index)
	state, fresh := k.Sequencer(), s.freshLocked()
	s.seq.with(func(m *sequencer.Machine) { m.Restored(s.cfg.Clock.Now(), state, fresh) })
}

func (s *Service) setVotersLocked(voters []ids.ReplicaDesc) {
	s.mu.voters = voters
	s.present.Store(len(voters) > 0)
}

// Present reports whether this node has a replica of the placement group.
func (s *Service) Present() bool { return s.present.Load() }

// Accept is multiraft.Config.AcceptSnapshot for the host of the placement group.
func (s *Service) Accept(st storage.RangeState) (multiraft.StateMachine, error) {
	node, ok := st.Descriptor.NodeOf(st.Replica)
	if st.Descriptor.ID != ids.PlacementRange || !ok || node != s.cfg.Node || s.Present() {
		return nil, fmt.Errorf("placement: no replica %d of %v is expected here", st.Replica, st.Descriptor)
	}
	return s.StateMachine(), nil
}

// Removed deletes this node's replica after its group has removed it. remove stops the group on this node.
func (s *Service) Removed(replica ids.ReplicaID, remove func() error) {
	s.mu.Lock()
	g := s.seq.group.Load()
	// Compare replica IDs instead of checking the voters: the replica may already have applied its own removal.
	ours := g != nil && !s.mu.closed && g.Status().Replica == replica
	if ours {
		s.seq.group.Store(nil)
		s.done.Add(1)
	}
	s.mu.Unlock()
	if !ours {
		return
	}
	go func() {
		defer s.done.Done()
		err := remove()
		if err == nil {
			s.abandon()
			b := s.cfg.Engine.NewBatch()
			b.RemoveRange(ids.PlacementRange, replica, ids.SystemSpan)
			err = b.Commit(true)
			b.Close()
		}
		s.mu.Lock()
		s.setVotersLocked(nil) // accept a new replica only now that the old one is completely gone
		s.mu.Unlock()
		s.log.Info("this node no longer has a replica of the placement group", zap.Error(err))
	}()
}

// abandon clears a replica's leader state after its group has stopped.
func (s *Service) abandon() {
	s.mu.Lock()
	if s.mu.leading {
		s.mu.leading, s.mu.leader = false, 0 // it must stop redirecting callers to itself
	}
	s.seq.changed(false, 0, s.mu.leader)
	pending := s.mu.proposals
	s.mu.proposals = nil
	s.mu.Unlock()
	s.seq.flush()
	for _, p := range pending {
		p.done(catalog.Result{Err: s.notLeader()})
	}
	s.failWaiters()
}

// failWaiters fails the calls that wait for an ended term. The outcome of their entries is unknown here.
func (s *Service) failWaiters() {
	s.decisions.stop(s.notLeader())
	for index, w := range s.waiters {
		delete(s.waiters, index)
		w.done(catalog.Result{Err: errUnknown})
	}
	for id := range s.reads.waiting {
		s.reads.finish(id, s.notLeader())
	}
}

func loadCatalog(e *storage.Engine) (*catalog.Catalog, error) {
	v := e.View()
	defer v.Close()
	l := catalog.NewLoader()
	var bad error
	err := v.ScanSystem(ids.SystemSpan, func(key, value []byte) bool {
		bad = l.Add(key, value)
		return bad == nil
	})
	return l.Catalog(), errors.Join(err, bad)
}

// State returns the replica's state for multiraft.GroupConfig. It is valid until the group is started.
func (s *Service) State() storage.RangeState { return s.state }

// Start starts the service's work for the group that was made with StateMachine. The worker is scheduled ten times per
// LeaseDuration, which is enough to renew the sequencer's lease three times in that period.
func (s *Service) Start(g *multiraft.Group) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return
	}
	s.seq.group.Store(g)
	if period := s.cfg.LeaseDuration / 10; !g.ScheduleTicks(period) {
		s.done.Go(func() { s.keepTime(g, period) })
	}
	s.done.Go(func() { s.control.Run(s.ctx, func() bool { return s.seq.group.Load() == g }) })
}

// keepTime schedules the worker if the group's own ticks are too rare.
func (s *Service) keepTime(g *multiraft.Group, period time.Duration) {
	t := time.NewTicker(period)
	defer t.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-t.C:
			switch here, leading := s.keeps(g); {
			case !here:
				return
			case leading:
				g.Schedule()
			}
		}
	}
}

func (s *Service) leads() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.leading && !s.mu.closed && !s.mu.releasing
}

func (s *Service) keeps(g *multiraft.Group) (here, leading bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seq.group.Load() == g, s.mu.leading
}

// Close stops the service. It does not release the sequencer; Release does.
func (s *Service) Close() error {
	s.mu.Lock()
	closed := s.mu.closed
	s.mu.closed = true
	s.seq.close()
	pending := s.mu.proposals
	s.mu.proposals = nil
	s.mu.Unlock()
	if closed {
		return nil
	}
	s.seq.flush()
	for _, p := range pending {
		p.done(catalog.Result{Err: s.notLeader()})
	}
	s.cancel()
	s.calls.close()
	s.done.Wait()
	return nil
}

// Release prepares for a shutdown. If this node is the sequencer, it stops and persists its counter, so that no
// revision is skipped. Once that is committed, Release transfers the group's leadership to another live node and
// returns. This node never becomes the sequencer again.
func (s *Service) Release(ctx context.Context) error {
	s.mu.Lock()
	s.mu.releasing = true
	s.mu.Unlock()
	stopped, err := s.stopSequencer(ctx)
	if stopped {
		s.handOver(ctx)
	}
	return err
}

// handOver transfers the group's leadership to a live replica, if a quorum remains. It waits for that: if the node
// closed first, the others would have to wait for an election timeout.
func (s *Service) handOver(ctx context.Context) {
	s.mu.Lock()
	g, voters := s.seq.group.Load(), s.mu.voters
	s.mu.Unlock()
	if g == nil {
		return
	}
	voters = slices.DeleteFunc(slices.Clone(voters), func(r ids.ReplicaDesc) bool { return r.Learner })
	quorum := len(voters)/2 + 1
	others := slices.DeleteFunc(voters, func(r ids.ReplicaDesc) bool {
		return r.Node == s.cfg.Node || !s.cfg.Transport.Alive(r.Node)
	})
	if len(others) >= quorum { // otherwise the successor would only reserve revisions, which the next start would skip
		s.transferLeader(ctx, g, others[0].Replica)
	}
}

// transferLeader reports whether this node has lost the group's leadership within one lease duration.
func (s *Service) transferLeader(ctx context.Context, g *multiraft.Group, to ids.ReplicaID) bool {
	g.TransferLeader(to)
	for end := time.Now().Add(s.cfg.LeaseDuration); ; {
		if _, leading := s.keeps(g); !leading || s.ctx.Err() != nil {
			return true
		}
		if time.Now().After(end) || !clock.Sleep(ctx, s.cfg.LeaseDuration/100) {
			return false
		}
	}
}

// propose appends a command to the log and waits until it is applied here.
func (s *Service) propose(ctx context.Context, c *pontoonpb.PlacementCommand) (catalog.Result, error) {
	ch := make(chan catalog.Result, 1)
	s.proposeAsync(c, func(r catalog.Result) { ch <- r })
	select {
	case r := <-ch:
		return r, nil
	case <-ctx.Done():
		return catalog.Result{}, ctx.Err()
	}
}

// proposeAsync calls done exactly once, from any goroutine; done must not block.
func (s *Service) proposeAsync(c *pontoonpb.PlacementCommand, done func(catalog.Result)) {
	s.enqueue(proposal{command: c, done: done})
}

// ChangeReplicas executes one step of a change of the placement group's replicas, on its leader. See
// multiraft.PlanReplicas.
func (s *Service) ChangeReplicas(ctx context.Context, op *pontoonpb.ChangeReplicasRequest) error {
	ch := make(chan catalog.Result, 1)
	s.enqueue(proposal{replicas: op, done: func(r catalog.Result) { ch <- r }})
	select {
	case r := <-ch:
		return r.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// TransferTo transfers the group's leadership, and with it the sequencer, to another node. The sequencer first stops
// and persists its counter. So no revision is skipped, and the next sequencer need not wait for the lease to expire.
func (s *Service) TransferTo(ctx context.Context, to ids.NodeID) error {
	s.mu.Lock()
	g := s.seq.group.Load()
	i := slices.IndexFunc(s.mu.voters, func(r ids.ReplicaDesc) bool { return r.Node == to && !r.Learner })
	if !s.mu.leading || s.mu.handing || g == nil || i < 0 || s.cfg.Clock.Now() < s.mu.keepUntil {
		s.mu.Unlock()
		return s.notLeader()
	}
	replica := s.mu.voters[i].Replica
	s.mu.handing = true
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		s.mu.handing = false
		s.seq.with((*sequencer.Machine).Resume) // if this node still leads, there is no other sequencer
		s.mu.Unlock()
	}()
	if _, err := s.stopSequencer(ctx); err != nil {
		return err
	}
	if s.transferLeader(ctx, g, replica) {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	s.mu.Lock()
	s.mu.keepUntil = s.cfg.Clock.Now() + keepFor*s.cfg.LeaseDuration
	s.mu.Unlock()
	return status.Errorf(codes.Unavailable, "pontoon: failed to transfer leadership of the placement group to node %v", to)
}

// keepFor is the pause after a failed transfer, in lease durations. Each attempt leaves the cluster without a sequencer
// for one lease duration.
const keepFor = 10

// stopSequencer ends the epoch of this node's sequencer cleanly. stopped is false if this node is not the
// sequencer.
func (s *Service) stopSequencer(ctx context.Context) (stopped bool, err error) {
	s.control.Save(true) // committed before the release below, so the next leader has every step
	s.drainDecisions(ctx)
	var c sequencer.Command
	s.seq.with(func(m *sequencer.Machine) { c, stopped = m.Release() })
	s.seq.flush()
	if !stopped {
		return false, nil
	}
	res, err := s.propose(ctx, catalog.EncodeSequencer(c))
	if err == nil {
		err = res.Err
	}
	if err != nil {
		return false, fmt.Errorf("failed to release the sequencer: %w", err)
	}
	if own := s.session.Load(); own != nil {
		own.Prover().Drain(ctx) // the successor's election would fail these proofs, and their revisions would be skipped
	}
	return true, nil
}

func (s *Service) enqueue(p proposal) {
	s.mu.Lock()
	g := s.seq.group.Load()
	ok := s.mu.leading && !s.mu.closed && g != nil && len(s.mu.proposals) < proposalsMax
	if ok {
		s.mu.proposals = append(s.mu.proposals, p)
	}
	s.mu.Unlock()
	if !ok {
		p.done(catalog.Result{Err: s.notLeader()})
		return
	}
	g.Schedule()
}

func (s *Service) notLeader() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := &ids.NotLeaderError{Range: ids.PlacementRange, Leader: s.mu.leader}
	if s.mu.leading {
		e.Leader = 0 // this node leads, but cannot accept the command now
	}
	return e
}

func (s *Service) freshLocked() sequencer.Fresh {
	k := s.mu.catalog
	return sequencer.Fresh{
		Floor: k.Floor(), Keep: k.Keep(), AuthRevision: k.Auth().Fence(), AuthVersion: k.Auth().Version(),
		SettingsVersion: k.SettingsVersion(), FloorsVersion: k.FloorsVersion(),
	}
}

func marshalCommand(c *pontoonpb.PlacementCommand) []byte {
	b, err := catalog.EncodeCommand(c)
	if err != nil {
		return nil // invalid UTF-8 in a name: an empty entry has no effect, and its waiter gets the error
	}
	return b
}
