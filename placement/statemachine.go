package placement

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// stateMachine adapts the Service to multiraft.StateMachine, which the group's worker calls.
type stateMachine struct{ *Service }

// StateMachine returns the state machine for multiraft.
func (s *Service) StateMachine() multiraft.StateMachine { return stateMachine{s} }

var errNotNow = status.Error(
	codes.Unavailable,
	"pontoon: another replica change of the placement group is in progress",
)

var errNoEffect = status.Error(codes.InvalidArgument, "pontoon: failed to encode the placement command")

// Process proposes the commands of the sequencer and of callers. It also starts a ReadIndex if responses wait for one.
func (s stateMachine) Process(g *multiraft.Group) bool {
	s.tickDecisions(g)
	s.mu.Lock()
	now := s.cfg.Clock.Now() // read before proposing: the sequencer's lease runs from this time
	var commands []sequencer.Command
	if s.mu.catalog.JumpIsDue() {
		commands = s.jumpLocked(now)
	} else if !s.mu.releasing && !s.mu.handing && !s.mu.closed {
		s.seq.with(func(m *sequencer.Machine) {
			commands = append(s.mu.adoptions.skipRevisions(now, s.mu.catalog, m), m.Tick(now)...)
		})
	}
	proposals := s.mu.proposals
	s.mu.proposals = nil
	first := append(s.endHoldsLocked(now), s.releasePrefixesLocked(now)...)
	if len(commands) > 0 {
		first = append(first, s.foundingLocked()...)
	}
	s.mu.Unlock()
	for _, c := range first {
		if _, err := g.Propose(marshalCommand(c)); err != nil {
			s.log.Debug("failed to propose a placement leader command", zap.Error(err))
		}
	}
	for _, c := range commands {
		if _, err := g.Propose(marshalCommand(catalog.EncodeSequencer(c))); err != nil {
			s.log.Debug("failed to propose a sequencer command", zap.Error(err))
		}
	}
	for _, p := range proposals {
		s.proposeOne(g, p)
	}
	if read := s.seq.beginReadIndex(); read != 0 {
		if err := g.ReadIndex(strconv.FormatUint(read, 10)); err != nil {
			s.log.Debug("failed to start a read index request", zap.Error(err))
			s.seq.with(func(m *sequencer.Machine) { m.ProofFailed(read) })
		}
	}
	s.seq.flush()
	return false
}

func (s stateMachine) proposeOne(g *multiraft.Group, p proposal) {
	if p.condition != nil {
		s.proposeSettings(g, p)
		return
	}
	if p.step != nil {
		s.serveStep(g, p.step)
		return
	}
	if p.read {
		s.beginRead(g, p.done)
		return
	}
	if p.replicas != nil {
		s.proposeReplicas(g, p)
		return
	}
	if p.command.GetChangeNodeStates() != nil {
		s.proposeNodeStates(g, p)
		return
	}
	if p.command.GetAuth().GetMethod() == addTokenKey {
		s.proposeTokenKey(g, p)
		return
	}
	s.proposeCommand(g, p)
}

func (s stateMachine) proposeCommand(g *multiraft.Group, p proposal) {
	data := marshalCommand(p.command)
	if data == nil {
		p.done(catalog.Result{Err: errNoEffect})
		return
	}
	index, err := g.Propose(data)
	if err != nil {
		p.done(catalog.Result{Err: s.notLeader()})
		return
	}
	s.waiters[index] = waiter{term: s.term, affectsConditions: affectsConditions(p.command), done: p.done}
}

func (s stateMachine) proposeReplicas(g *multiraft.Group, p proposal) {
	d, cc, err := multiraft.PlanReplicas(s.state.Descriptor, s.state.Replica, p.replicas)
	for _, node := range p.replicas.Promote {
		if err != nil {
			break
		}
		r, _ := d.On(ids.NodeID(node))
		if behind, ok := g.Behind(r.Replica); !ok || behind > multiraft.PromoteBehindMax {
			err = status.Errorf(
				codes.Unavailable,
				"pontoon: the placement group's learner on node %v has not caught up",
				r.Node,
			)
		}
	}
	var index uint64
	if err == nil {
		index, err = g.ProposeConfChange(cc)
	}
	if err != nil {
		p.done(catalog.Result{Err: err})
		return
	}
	s.waiters[index] = waiter{term: s.term, replicas: true, done: p.done}
}

// ReadState releases a query, or the sequencer's responses that were computed before the ReadIndex began.
func (s stateMachine) ReadState(_ *multiraft.Group, r multiraft.ReadState) {
	n, err := strconv.ParseUint(r.Context, 10, 64)
	if err != nil {
		s.reads.finish(r.Context, nil)
		return
	}
	s.seq.with(func(m *sequencer.Machine) { m.Proven(n) })
	s.seq.flush()
}

// Changed stops the sequencer at once if the replica does not lead any more. It fails calls that wait for
// entries of an ended term.
func (s stateMachine) Changed(g *multiraft.Group, st multiraft.Status) {
	leading := st.Role == multiraft.Leader
	s.mu.Lock()
	leader := ids.NodeID(0)
	if s.state.Descriptor != nil {
		leader, _ = s.state.Descriptor.NodeOf(st.Leader)
	}
	if leading && !s.mu.leading {
		s.control.Elected()
	}
	s.mu.leader, s.mu.leading = leader, leading
	if !s.mu.closed {
		s.seq.changed(leading, st.Term, leader)
	}
	s.mu.Unlock()
	s.log.Info(
		"placement group changed",
		zap.Bool("leading", leading),
		zap.Uint64("term", st.Term),
		zap.Stringer("leader", leader),
	)
	if !leading || st.Term != s.term {
		s.failWaiters()
	}
	s.term = st.Term
	s.seq.flush()
	if leading {
		s.announce(st.Term)
		g.Schedule()
	}
}

// announce tells the other nodes of a new term or, if term is 0, of a compaction. Clients compare both between
// nodes, and an idle node would otherwise learn of them only with its next keep-alive. A term is announced again when
// its sequencer starts to serve, so that nodes open their sessions at once.
func (s stateMachine) announce(term uint64) {
	if own := s.session.Load(); own != nil && term != 0 {
		own.Elected(s.cfg.Node)
	}
	t := s.cfg.Transport
	if t == nil {
		return
	}
	s.mu.Lock()
	nodes := s.mu.catalog.Nodes()
	s.mu.Unlock()
	payload := encodeNotice(0, term)
	for _, n := range nodes {
		if n.ID != s.cfg.Node && t.Alive(n.ID) {
			t.Go(s.ctx, n.ID, transport.MethodAuthNotice, payload, func([]byte, error) {})
		}
	}
}

// Apply applies the entries' commands to the catalog, writes the changed records, and informs the sequencer.
func (s stateMachine) Apply(g *multiraft.Group, entries []*raftpb.Entry) error {
	w := storage.NewWriteSet()
	batch := s.cfg.Engine.NewBatch()
	defer batch.Close()
	results := make([]catalog.Result, len(entries))
	s.mu.Lock()
	floor := s.mu.catalog.Floor()
	for i, e := range entries {
		r, err := s.applyLocked(g, e, w, batch)
		if err != nil {
			s.mu.Unlock()
			return fmt.Errorf("placement: entry %d: %w", e.GetIndex(), err)
		}
		results[i] = r
	}
	started, again := s.noteServingLocked()
	compacted := s.mu.leading && s.mu.catalog.Floor() > floor
	s.mu.Unlock()
	if started {
		s.announce(s.term)
	}
	if compacted {
		s.announce(0)
	}
	last := entries[len(entries)-1]
	s.state.Applied.Index, s.state.Applied.Term = last.GetIndex(), last.GetTerm()
	if !w.Empty() {
		if err := batch.ApplyWrites(w.Bytes()); err != nil {
			return err
		}
	}
	batch.SetApplied(ids.PlacementRange, s.state.Applied)
	// A removed replica is destroyed as soon as this node reports its removal. So the change must be durable
	// here first. Otherwise this replica might need the removed one's vote again.
	changes := slices.ContainsFunc(
		entries,
		func(e *raftpb.Entry) bool { return e.GetType() != raftpb.EntryNormal },
	)
	if err := batch.Commit(changes); err != nil {
		return err
	}
	if g.Descriptor().Generation != s.state.Descriptor.Generation {
		g.SetDescriptor(s.state.Descriptor)
	}
	for i, e := range entries {
		if wt, ok := s.waiters[e.GetIndex()]; ok {
			delete(s.waiters, e.GetIndex())
			if wt.term != e.GetTerm() {
				results[i] = catalog.Result{Err: errUnknown}
			} else if wt.replicas && e.GetType() == raftpb.EntryNormal {
				results[i] = catalog.Result{Err: errNotNow}
			}
			wt.done(results[i])
		}
	}
	s.seq.flush()
	if again || s.decisions.stalled() {
		g.Schedule()
	}
	return nil
}

// noteServingLocked logs and reports the start of an epoch. again means that the sequencer has a command to propose
// before the next tick: a higher ceiling, or a new leader's lease.
func (s stateMachine) noteServingLocked() (started, again bool) {
	var epoch uint64
	var counter ids.Revision
	var serving bool
	s.seq.with(func(m *sequencer.Machine) {
		epoch, counter, serving = m.Serving()
		again = m.Hungry()
	})
	if started = serving && epoch != s.mu.logged; started {
		s.mu.logged = epoch
		s.log.Info(
			"serving as the sequencer",
			zap.Uint64("epoch", epoch),
			zap.Int64("counter", int64(counter)),
		)
	}
	return started, again || s.mu.leading && !serving
}

func (s stateMachine) applyLocked(
	g *multiraft.Group,
	e *raftpb.Entry,
	w *storage.WriteSet,
	batch *storage.Batch,
) (catalog.Result, error) {
	var res catalog.Result
	var lease *sequencer.Lease
	switch {
	case e.GetType() != raftpb.EntryNormal:
		d, cc, err := multiraft.ReadReplicas(s.state.Descriptor, e)
		if err != nil {
			return res, err
		}
		s.state.ConfState, s.state.Descriptor = g.ApplyConfChange(cc), d
		s.setVotersLocked(d.Replicas)
		s.membershipChangedLocked(e.GetIndex())
		batch.SetDescriptor(ids.PlacementRange, d, s.state.ConfState)
		// The directory lists the group like any other range, but without the span that it has on this
		// engine.
		listed := *d
		listed.Span = ids.Span{}
		_, records := s.mu.catalog.Apply(&pontoonpb.PlacementCommand{
			Kind: &pontoonpb.PlacementCommand_UpdateRange{UpdateRange: wire.DescriptorToProto(&listed)}})
		for _, r := range records {
			w.PutSystem(r.Key, r.Value)
		}
	case len(e.GetData()) > 0:
		c, err := catalog.DecodeCommand(e.GetData())
		if err != nil {
			return res, err
		}
		var records []catalog.Record
		res, records = s.mu.catalog.Apply(c)
		for _, r := range records {
			if r.Value == nil {
				w.DeleteSystem(r.Key)
			} else {
				w.PutSystem(r.Key, r.Value)
			}
		}
		setsStates := c.GetSetNodeState() != nil || c.GetChangeNodeStates() != nil
		if len(records) > 0 && (c.GetRegisterNode() != nil || c.GetAddNode() != nil || setsStates) {
			s.membershipChangedLocked(e.GetIndex())
			s.control.NodesChanged(c)
		}
		if len(records) > 0 && c.GetFinishUpgrade() != nil {
			s.log.Info("the cluster has enabled features", zap.Strings("features", s.mu.catalog.InForce()))
		}
		if sc, ok := catalog.SequencerCommand(c); ok {
			lease = sc.Lease
		}
	}
	state, fresh := s.mu.catalog.Sequencer(), s.freshLocked()
	s.seq.with(func(m *sequencer.Machine) { m.Applied(s.cfg.Clock.Now(), e.GetTerm(), lease, state, fresh) })
	return res, nil
}

// Restored reloads the catalog after a snapshot was ingested. If another node holds the sequencer's lease, it is
// assumed to have just been renewed, because this node cannot know when it was.
func (s stateMachine) Restored(g *multiraft.Group, st storage.RangeState) error {
	b, err := loadCatalog(s.cfg.Engine)
	if err != nil {
		return err
	}
	s.state = st
	s.mu.Lock()
	s.replaceLocked(b, st.Descriptor.Replicas)
	first := s.seq.group.Load() == nil && !s.mu.closed
	s.mu.Unlock()
	if first {
		s.log.Info("this node now has a replica of the placement group")
		s.Start(g)
	}
	return nil
}

// Idle returns false, so the group never sleeps. The sequencer's lease is renewed continuously, and a failover must not
// wait for the group to wake up.
func (s stateMachine) Idle() bool { return false }

// Appended implements multiraft.StateMachine.
func (s stateMachine) Appended([]*raftpb.Entry) {}

// Quarantined implements multiraft.StateMachine. Only the replicas of data ranges are quarantined.
func (s stateMachine) Quarantined() bool { return false }
