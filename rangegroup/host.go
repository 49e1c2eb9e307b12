package rangegroup

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/revision/nodeclaim"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/rangegroup/internal/registry"
	"github.com/pontoon-kv/pontoon/rangegroup/keycount"
	"github.com/pontoon-kv/pontoon/rangegroup/pipeline"
	"github.com/pontoon-kv/pontoon/storage"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Config configures a Host.
type Config struct {
	Node ids.NodeID
	// Retention limits how long compacted history stays on disk for reads that began before the compaction, and for
	// lagging watchers (default 5 min). Without such readers, or without room, it is removed earlier; see retention.go.
	Retention time.Duration
	Logger    *zap.Logger
}

// Deps are the parts of the node that a Host uses. An offline host, which only applies logs, has just the first four.
type Deps struct {
	Engine    *storage.Engine
	Groups    *multiraft.Host
	Sequencer Sequencer
	Clock     clock.Clock
	Metrics   *Metrics // nil: none
	// Transactions is told of locks that requests wait for. If it is nil, only a transaction's coordinator
	// ends its locks.
	Transactions Transactions
	Quotas       *quota.Table   // nil: there are none
	Memory       *budget.Broker // for large responses of writes; nil: no limit
	Heat         *heat.Sampler  // gets the keys of some requests; may be nil
	// Full reports whether any node is out of disk space or quota. History is then removed as soon as a compaction
	// allows it. Nil: never.
	Full func() bool
	// Room returns how many more bytes this node can take before it is full. Nil: unlimited.
	Room func() int64
	// KeepFrom asks all nodes from which revision on history has to stay: that of the oldest reader, or the greatest
	// ExpiredFloor if that is higher. Nil: all history stays until it expires on this node.
	KeepFrom func(context.Context) ids.Revision
	// Led, if set, is called when a range with a local replica has a new leader. It must not block.
	Led func(Led)
	// Changed, if set, is called when the descriptors of local replicas have changed, or when new ranges were created.
	// leads means that the local replica led the change. It must not block.
	Changed func(leads bool, ds ...*ids.Descriptor)
	// Frozen, if set, is called repeatedly for a local replica that has waited too long for the outcome of a merge. The
	// callee looks up the outcome, and then thaws the range or calls Absorbed. It must not block.
	Frozen func(d *ids.Descriptor)
	// Doomed, if set, reports whether a range has lost quorum and a recovery has yet to rebuild it. Until then its
	// replicas apply their logs, but take no requests as leaders. It is called for every request, and must not block.
	Doomed func(d *ids.Descriptor) bool
	// Problems, if set, gets the report of a range that is ahead of the sequencer.
	Problems *problem.Board
}

// Led is the leader of a range with a replica on this node.
type Led struct {
	Range   ids.RangeID
	By      ids.NodeID // 0: unknown
	Learner bool       // the replica here is a learner, and does not notice when its leader is gone
	Gone    bool       // there is no replica here any more
}

// Host holds the replicas of one node.
type Host struct {
	cfg        Config
	replicas   *registry.Registry[*Replica]
	engine     *storage.Engine
	groups     *multiraft.Host
	seq        Sequencer
	clock      clock.Clock
	metrics    *Metrics
	log        *zap.Logger
	leadership func(r *Replica, s multiraft.Status)
	gone       func(ids.RangeID)
	changed    func(leads bool, ds ...*ids.Descriptor)
	frozen     func(d *ids.Descriptor)
	doomed     func(d *ids.Descriptor) bool
	stopGroup  func(ids.RangeID) error
	full       func() bool  // nil: never
	collecting atomic.Int32 // number of calls that wait until compacted history is removed
	room       func() int64 // nil: unlimited
	keepFrom   func(context.Context) ids.Revision
	heat       *heat.Sampler
	ahead      aheadReporter
	gc         *collector
	pipelines  *pipeline.Deps
	counts     keycount.Counts
	scanner    scanner
	leaders    nodeclaim.Table
	claimWaits pace.Patience // adaptive timeout of ConfirmAll's wait for the ranges' workers
}

// New checks the configuration and returns a host without replicas.
func New(cfg Config, deps Deps) (*Host, error) {
	if deps.Engine == nil || deps.Groups == nil || deps.Sequencer == nil || deps.Clock == nil || cfg.Node == 0 {
		return nil, fmt.Errorf("rangegroup: invalid configuration: expected an engine, groups, a sequencer, a clock and a node ID")
	}
	if cfg.Retention == 0 {
		cfg.Retention = 5 * time.Minute
	}
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	if deps.Metrics == nil {
		deps.Metrics = NewMetrics(nil)
	}
	h := &Host{
		cfg: cfg, engine: deps.Engine, groups: deps.Groups, seq: deps.Sequencer, clock: deps.Clock,
		metrics: deps.Metrics, log: cfg.Logger, changed: deps.Changed,
		frozen: deps.Frozen, full: deps.Full, heat: deps.Heat, stopGroup: deps.Groups.Remove,
		room: deps.Room, keepFrom: deps.KeepFrom, doomed: deps.Doomed, replicas: registry.New[*Replica](),
	}
	h.leadership = func(r *Replica, s multiraft.Status) {
		if deps.Led != nil {
			deps.Led(Led{Range: r.id, By: r.leaderNode(s), Learner: s.Role == multiraft.Learner})
		}
	}
	h.gone = func(id ids.RangeID) {
		if deps.Led != nil {
			deps.Led(Led{Range: id, Gone: true})
		}
	}
	h.pipelines = pipeline.NewDeps(deps.Engine, deps.Sequencer, deps.Clock, deps.Metrics.pipeline, h.replicas.After)
	h.pipelines.Logger = h.log
	h.pipelines.Transactions, h.pipelines.Quotas, h.pipelines.Memory = deps.Transactions, deps.Quotas, deps.Memory
	h.ahead.board = deps.Problems
	h.gc = newCollector(h)
	h.engine.Damage.Notify(func() { quarantineDamaged(h) })
	return h, nil
}

// SetTransactions sets Deps.Transactions, for a service that needs the Host itself. It must be called before
// Add.
func (h *Host) SetTransactions(t Transactions) { h.pipelines.Transactions = t }

// SetLeases sets the node's lease service. It must be called before Add.
func (h *Host) SetLeases(l Leases) { h.pipelines.Leases = l }

// RaiseCommitAfter raises the commit-after bound of an undecided attempt to floor. The attempt's anchor said
// so: the transaction's revision will be greater than floor. Readers at or below floor need not wait for it
// any more.
func (h *Host) RaiseCommitAfter(id ids.RangeID, a ids.Attempt, floor ids.Revision) {
	r := h.replicas.Get(id)
	if r == nil {
		return
	}
	if turn, _ := r.inbox.push(event{run: func(r *Replica) {
		if l := r.serving(); l != nil {
			l.pipeline.RaiseCommitAfter(a, floor)
		}
	}}); turn {
		r.schedule()
	}
}

// Add opens a replica from its stored state, and adds its Raft group.
func (h *Host) Add(s storage.RangeState, campaign bool) error {
	r := newReplica(h, s)
	if err := r.loadQuarantine(); err != nil {
		return err
	}
	if err := h.enter(r); err != nil {
		return err
	}
	g, err := h.groups.Add(multiraft.GroupConfig{State: s, StateMachine: machine{r}, Campaign: campaign})
	if err != nil {
		h.leave(r)
		return err
	}
	r.setGroup(g)
	g.Schedule() // serves the requests that were queued before the group existed
	h.scanner.add(r, scanLater)
	return nil
}

// Start begins garbage collection and the scans for statistics.
func (h *Host) Start() error {
	h.gc.start()
	h.scanner.start(h.engine.IO)
	return nil
}

// Close fails all waiting requests. The groups must have been stopped before. It may be called twice.
func (h *Host) Close() error {
	h.gc.stop()
	h.scanner.stop()
	for _, r := range h.replicas.Close() {
		r.stop(r.closing())
	}
	return nil
}

// now returns the time on the pipelines' clock, which tests replace.
func (h *Host) now() time.Time { return h.pipelines.Now() }

// Request is a request for the leader of a range: a write, a Txn (which may turn out to be read-only), or an internal
// step.
type Request struct {
	Range      ids.RangeID
	Generation ids.Generation
	// Op is a *pb.PutRequest, *pb.DeleteRangeRequest or *pb.TxnRequest, checked by package api, or one of
	// these messages of pontoonpb:
	//
	//   - a step of a transaction over several ranges: PrepareRequest, CommitRequest, FinishRequest,
	//     ResolveRequest, QueryRequest, ForgetRequest, SettleRequest, YieldRequest;
	//   - a step of leases: LeaseKeysRequest, RevokeHereRequest, TrimLeasesRequest;
	//   - a step of leases in ranges of the system space: GrantLeaseRequest, RegisterSpanRequest, LeaseBatchRequest,
	//     MarkLeaseRequest, DropLeaseRequest, RenewLeasesRequest, LookupLeaseRequest, ListLeasesRequest,
	//     LeaseTimersRequest, LeaseSpansRequest, NarrowLeasesRequest;
	//   - a change of the range itself (see isChange), or a CheckRequest. Both get a ChangeReply.
	//
	// A step's response is the message of the same name that ends in Reply.
	Op proto.Message
	// Remote means that the response goes to another node, and so is limited to transport.MaxPayload.
	Remote bool
	// Auth is the version of users and roles that authorized the request, for kinds with request.Kind.Permitted.
	Auth uint64
	// Context, if set, ends when the client has gone. The request is then dropped, unless it has been evaluated.
	// It also carries the leaseowner.Pins of a Put or Txn.
	Context context.Context

	timeout time.Duration // see pipeline.Proposal
}

// Submit passes a request through the pipeline of the range, if this node leads it. done is called exactly
// once, on another goroutine or before Submit returns, and must not block. Its error is one of ids' typed
// errors or an etcd gRPC error. After any error but an AmbiguousError, the request has had no effect.
func (h *Host) Submit(req Request, done func(resp proto.Message, err error)) {
	r := h.replicas.Get(req.Range)
	if r == nil {
		done(nil, &ids.WrongRangeError{Range: req.Range})
		return
	}
	p := h.pipelines.NewProposal(req.Op, req.Generation, req.Remote, done)
	p.Context, p.Timeout = req.Context, req.timeout
	if p.Kind != nil && p.Kind.Permitted {
		p.Auth = req.Auth
	}
	h.metrics.pending.Inc()
	turn, ok := r.inbox.pushWrite(p)
	if !ok {
		h.metrics.pending.Dec()
		if r.raft().Stopped {
			done(nil, r.closing())
			return
		}
		h.metrics.overloaded.Inc()
		done(nil, &ids.UnavailableError{Range: req.Range, Reason: "the request queue is full"})
		return
	}
	if turn {
		r.schedule()
	}
}

// Confirm asks for a claim that covers everything completed before the call, if this node leads the range.
// done is called exactly once and must not block.
func (h *Host) Confirm(id ids.RangeID, gen ids.Generation, done func(Claim, error)) {
	h.confirm(id, &pipeline.Confirmation{Generation: gen, Done: done})
}

func (h *Host) confirm(id ids.RangeID, c *pipeline.Confirmation) {
	r := h.replicas.Get(id)
	if r == nil {
		c.Done(Claim{}, &ids.WrongRangeError{Range: id})
		return
	}
	turn, ok := r.inbox.push(event{confirm: c})
	if !ok {
		c.Done(Claim{}, r.closing())
		return
	}
	if turn {
		r.schedule()
	}
}

// Note passes a claim that the range's leader made to this node's replica. The replica keeps it for serializable reads,
// and learns from it what is committed.
func (h *Host) Note(id ids.RangeID, c Claim) {
	r := h.replicas.Get(id)
	if r == nil {
		return
	}
	c.At = h.now()
	applied := r.waits.index.Load()
	r.claims.noteWithLocks(c, applied)
	g := r.group.Load()
	if g == nil || c.CommittedTerm == 0 || c.Index <= applied {
		return
	}
	// A recovery starts a new log in a new generation, whose terms may repeat those of the lost one.
	sameLog := c.Generation == r.shared.Load().desc.Generation
	if !sameLog {
		(*g).Wake() // asks the leader for the commit index, which it has not announced
		return
	}
	(*g).NoteCommitted(storage.EntryID{Term: c.CommittedTerm, Index: c.Index})
}

// LocalClaim returns the newest claim that the local replica can serve at once.
func (h *Host) LocalClaim(id ids.RangeID) (Claim, bool) {
	r := h.replicas.Get(id)
	if r == nil || r.quarantined.Load() {
		return Claim{}, false
	}
	return r.claims.newest()
}

// LocalClaimBesideLocks returns a claim that the local replica can serve at once, but only for a span. It reaches further
// than LocalClaim, which has to stay below the locks of other keys.
func (h *Host) LocalClaimBesideLocks(id ids.RangeID, span ids.Span) (Claim, bool) {
	r := h.replicas.Get(id)
	if r == nil || r.quarantined.Load() {
		return Claim{}, false
	}
	c, ok := r.claims.withLocks()
	if !ok || c.Index > r.waits.index.Load() || c.Generation != r.shared.Load().desc.Generation {
		return Claim{}, false
	}
	if slices.ContainsFunc(c.Locked, func(l LockedSpan) bool { return l.Span.Overlaps(span) }) {
		return Claim{}, false
	}
	c.Locked = nil
	return c, true
}

// WaitApplied returns once the local replica has applied index. It returns an error if the replica is gone or
// quarantined, or if ctx ends.
func (h *Host) WaitApplied(ctx context.Context, id ids.RangeID, index uint64) error {
	r := h.replicas.Get(id)
	if r == nil {
		return &ids.WrongRangeError{Range: id}
	}
	if r.quarantined.Load() {
		return r.errQuarantined()
	}
	return r.waits.wait(ctx, index)
}

// Read reads a span at a revision from the local replica. The caller needs a claim that covers the revision,
// and whose index the replica has applied. If the replica does not own the span (any more), the error is an
// ids.WrongRangeError. If the history is physically gone, or the replica may not be read, it is an
// ids.UnavailableError. Others are the engine's own.
func (h *Host) Read(
	ctx context.Context, id ids.RangeID, span ids.Span, at ids.Revision, q eval.Query,
) (eval.Part, error) {
	r := h.replicas.Get(id)
	if r == nil {
		return eval.Part{}, &ids.WrongRangeError{Range: id}
	}
	return h.read(ctx, r, nil, span, at, q)
}

// read is Read of a replica. If view is nil, it pins one of its own.
func (h *Host) read(
	ctx context.Context, r *Replica, view *storage.View, span ids.Span, at ids.Revision, q eval.Query,
) (eval.Part, error) {
	id := r.id
	s := r.shared.Load()
	if s.gone || !s.desc.Span.Covers(span) {
		return eval.Part{}, r.wrongRangeShared()
	}
	if r.quarantined.Load() {
		return eval.Part{}, r.errQuarantined()
	}
	part, counter, err := r.readPart(view, span, at, s.gcFloor, q)
	if err != nil {
		return eval.Part{}, err
	}
	// The result is valid only if the replica still had the span and this much history when the view was pinned. It
	// never regains either, so checking afterwards is enough.
	s = r.shared.Load()
	switch {
	case s.gone || !s.desc.Span.Covers(span):
		return eval.Part{}, r.wrongRangeShared()
	case s.replaced:
		return eval.Part{}, r.replacing()
	}
	if at < s.gcFloor {
		return eval.Part{}, errCollected(id, at, s.gcFloor)
	}
	if counter != nil {
		if counter.Oldest() < s.gcFloor {
			return h.Read(ctx, id, span, at, q) // the count used history that was removed meanwhile
		}
		if !r.quarantined.Load() {
			counter.Keep()
		}
	}
	n, stands := r.load.reads.Add()
	countRead(r, n, span, &part)
	if q.Duplicates > 0 {
		r.load.reads.AddEach(q.Duplicates, func(_ int, more uint64) { stands += more })
	}
	if stands > 0 {
		noteRead(h.heat, r.id, span, &part, stands)
	}
	return part, nil
}

func (r *Replica) replacing() error {
	return &ids.UnavailableError{Range: r.id, Reason: "the replica is being replaced by a snapshot"}
}

func (r *Replica) wrongRangeShared() error {
	return &ids.WrongRangeError{Range: r.id, Descriptors: []*ids.Descriptor{r.shared.Load().desc}}
}

// Transfer asks the leader of a range to transfer the leadership to the replica on another node, once no batch is in
// flight. Requests wait meanwhile. The transfer times out after a second.
func (h *Host) Transfer(id ids.RangeID, to ids.NodeID) {
	r := h.replicas.Get(id)
	if r == nil {
		return
	}
	turn, _ := r.inbox.push(event{run: func(r *Replica) {
		if l := r.serving(); l != nil && l.transfer == 0 && l.change == nil && h.now().After(l.noTransferBefore) {
			if rep, found := r.desc.On(to); found && !rep.Learner && rep.Replica != r.replica {
				l.transfer, l.transferBy = rep.Replica, h.now().Add(transferMax)
			}
		}
	}})
	if turn {
		r.schedule()
	}
}

// Descriptors returns the descriptors of the local replicas. It leaves out frozen ones, whose ranges may not
// exist any more.
func (h *Host) Descriptors() []*ids.Descriptor { return unfrozen(h.replicas.All()) }

// DescriptorsAround is Descriptors for the replicas that start in a span, and the last one before it.
func (h *Host) DescriptorsAround(span ids.Span) []*ids.Descriptor {
	return unfrozen(h.replicas.Around(span))
}

func unfrozen(rs []*Replica) (ds []*ids.Descriptor) {
	for _, r := range rs {
		if d := r.shared.Load().desc; d.Frozen == nil {
			ds = append(ds, d)
		}
	}
	return ds
}
