package fsm

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// A replica adapts a StateMachine to multiraft.StateMachine.
type replica struct {
	node     *Node
	ctx      context.Context // its cause is the error for requests
	cancel   context.CancelCauseFunc
	incoming bool // created for a snapshot

	group        atomic.Pointer[multiraft.Group]    // nil until it runs
	stored       atomic.Pointer[storage.RangeState] // as it was opened or received; set before group
	unconfirmed  atomic.Pointer[error]              // why it waits for the other founders; nil if it does not
	recheck      chan struct{}                      // makes it ask them again
	ready        atomic.Bool                        // it has a state machine, and no job has held that for an election timeout
	warned       atomic.Pointer[time.Time]          // of the last warning about another group's messages
	led          atomic.Bool                        // a leader has sent a message; see checkLeaderless
	erasing      atomic.Bool
	pendingBytes atomic.Int64
	mu           struct {
		sync.Mutex
		queue []*request
	}

	// The group's worker owns the rest, but lends the store to the job.
	store     store
	job       sync.WaitGroup // a checkpoint or load, which would stall other groups if it ran on the worker
	busy      atomic.Bool    // the job is running
	stale     bool           // a snapshot has replaced the store's records
	retryAt   time.Time      // no checkpoint starts earlier
	failures  int            // of checkpoints, in a row
	applied   uint64
	proposals map[uint64][]*request // by log index
	reads     map[string]*readBatch // by ReadIndex context
	readCount uint64
}

type readBatch struct {
	requests []*request
	index    uint64 // 0 until a quorum has confirmed the leader
}

func (n *Node) newReplica(id GroupID) *replica {
	r := &replica{node: n, recheck: make(chan struct{}, 1), proposals: map[uint64][]*request{}, reads: map[string]*readBatch{}}
	r.ctx, r.cancel = context.WithCancelCause(n.ctx)
	r.store = store{ctx: r.ctx, engine: n.engine, id: id, newMachine: n.cfg.NewStateMachine}
	return r
}

func (r *replica) start(cfg multiraft.GroupConfig) error {
	cfg.StateMachine, r.applied = r, cfg.State.Applied.Index
	r.stored.Store(&cfg.State)
	r.ready.Store(true)
	r.unconfirmed.Store(nil)
	g, err := r.node.host.Add(cfg)
	r.group.Store(g)
	return err
}

// descriptor returns nil unless the replica, which may be nil, is a member of a group.
func (r *replica) descriptor() *ids.Descriptor {
	d, _ := r.identity()
	return d
}

// identity returns the descriptor, and this replica's ID.
func (r *replica) identity() (*ids.Descriptor, ids.ReplicaID) {
	if r == nil {
		return nil, 0
	}
	switch g, s := r.group.Load(), r.stored.Load(); {
	case g != nil:
		return g.Descriptor(), s.Replica
	case s != nil:
		return s.Descriptor, s.Replica
	}
	return nil, 0
}

// exists is false for nil, and while the replica is only a reservation.
func (r *replica) exists() bool {
	return r != nil && (r.unconfirmed.Load() != nil || r.descriptor() != nil)
}

func (r *replica) log() *zap.Logger {
	return r.node.cfg.Logger.With(zap.Uint64("range", uint64(r.store.id)))
}

// stop takes the replica from the host, if it runs there.
func (r *replica) stop() error {
	if errors.Is(r.node.host.Remove(ids.RangeID(r.store.id)), multiraft.ErrClosed) {
		return ErrClosed
	}
	return nil
}

// close releases a replica that the host no longer runs.
func (r *replica) close() error {
	r.cancel(ErrNoReplica)
	r.job.Wait()
	return r.store.closeMachine()
}

func (r *replica) finish(result any, err error, requests ...*request) {
	for _, q := range requests {
		r.pendingBytes.Add(-q.bytes())
		q.result, q.err = result, err
		close(q.done)
	}
}

func (r *replica) Idle() bool { return r.pendingBytes.Load() == 0 }

// Process batches the queued commands into log entries, and the queued reads into one ReadIndex request.
func (r *replica) Process(g *multiraft.Group) bool {
	r.loadIfStale(g)
	r.mu.Lock()
	queue := r.mu.queue
	r.mu.queue = nil
	r.mu.Unlock()
	if s := g.Status(); s.Role != multiraft.Leader && len(queue) > 0 {
		if s.Asleep {
			g.Wake() // a sleeping follower does not notice that the leader's replica has stopped
		}
		r.finish(nil, &NotLeaderError{leaderOf(g)}, queue...)
		return false
	}
	var entry []byte
	var commands, reads []*request
	for i, q := range queue {
		switch {
		case q.isRead():
			reads = append(reads, q)
		case q.plan != nil:
			r.proposeChange(g, q)
		default:
			entry, commands = append(entry, q.command...), append(commands, q)
		}
		if len(entry) >= chunkBytes || entry != nil && i == len(queue)-1 {
			index, err := g.Propose(entry)
			r.track(index, err, commands...)
			entry, commands = nil, nil
		}
	}
	if reads != nil {
		r.readCount++
		id := strconv.FormatUint(r.readCount, 36)
		r.reads[id] = &readBatch{requests: reads}
		_ = g.ReadIndex(id) // fails only on a follower
	}
	return false
}

func (r *replica) proposeChange(g *multiraft.Group, q *request) {
	var change *raftpb.ConfChangeV2
	step, err := q.plan(g)
	if step != nil {
		change, err = step.encode(g)
	}
	if step == nil || err != nil {
		r.finish(nil, err, q)
		return
	}
	index, err := g.ProposeConfChange(change)
	r.track(index, err, q)
}

func (r *replica) track(index uint64, err error, requests ...*request) {
	if err != nil { // leadership is being transferred
		r.finish(nil, &NotLeaderError{}, requests...)
	} else {
		r.proposals[index] = requests
	}
}

// Changed fails the requests in flight, because another leader may reuse their log indexes.
func (r *replica) Changed(g *multiraft.Group, s multiraft.Status) {
	if s.Stopped {
		r.cancel(ErrStopped)
	}
	for _, requests := range r.proposals {
		r.finish(nil, fmt.Errorf("%w: leadership was lost", ErrOutcomeUnknown), requests...)
	}
	for _, batch := range r.reads {
		r.finish(nil, &NotLeaderError{leaderOf(g)}, batch.requests...)
	}
	clear(r.proposals)
	clear(r.reads)
}

func (r *replica) ReadState(g *multiraft.Group, s multiraft.ReadState) {
	// Raft lets a sole voter respond before it has committed in its term, when a crash may have lowered its commit index.
	r.reads[s.Context].index = max(s.Index, g.Status().TermStart)
	r.finishReads()
}

func (r *replica) finishReads() {
	for id, batch := range r.reads {
		if batch.index != 0 && batch.index <= r.applied {
			r.finish(readResult{r.store.machine}, nil, batch.requests...)
			delete(r.reads, id)
		}
	}
}

func (r *replica) Apply(g *multiraft.Group, entries []*raftpb.Entry) error {
	// Checkpoints start only here: while entries are postponed, the host installs no snapshot over their records.
	switch busy := r.loadIfStale(g); {
	case busy || r.node.ctx.Err() != nil:
	case r.ctx.Err() != nil:
		return context.Cause(r.ctx)
	case r.store.checkpointDue() && !time.Now().Before(r.retryAt):
		r.startJob(g, "Snapshot", r.checkpoint)
	default:
		err := r.apply(g, entries)
		if err != nil {
			r.cancel(fmt.Errorf("%w: %w", ErrStopped, err))
		}
		return err
	}
	g.Later(0)
	return nil
}

func (r *replica) apply(g *multiraft.Group, entries []*raftpb.Entry) error {
	b := r.node.engine.NewBatch()
	defer b.Close()
	var tail tailRecord
	d := g.Descriptor()
	for _, e := range entries {
		waiting := r.proposals[e.GetIndex()]
		delete(r.proposals, e.GetIndex())
		if e.GetType() != raftpb.EntryNormal {
			next, change, err := multiraft.ReadReplicas(d, e)
			if err != nil {
				return err
			}
			d = next
			b.SetDescriptor(d.ID, d, g.ApplyConfChange(change))
		} else if commands := e.GetData(); len(commands) > 0 {
			err := r.store.execute(e.GetIndex(), commands, func(result any) {
				if len(waiting) > 0 {
					r.finish(result, nil, waiting[0])
					waiting = waiting[1:]
				}
			})
			if err == nil && tail.add(e.GetIndex(), commands) {
				err = r.store.flush(b, &tail)
			}
			if err != nil {
				return err
			}
		}
		r.finish(nil, errUnfinished, waiting...) // a replica change, which Raft may have replaced with an empty entry
		r.applied = e.GetIndex()
	}
	r.finishReads()
	if err := r.store.flush(b, &tail); err != nil {
		return err
	}
	b.SetApplied(d.ID, storage.Applied{Index: r.applied, Term: entries[len(entries)-1].GetTerm()})
	reconfigured := d != g.Descriptor()
	err := b.Commit(reconfigured)
	if err == nil && reconfigured {
		g.SetDescriptor(d)
	}
	return err
}

func (r *replica) Restored(g *multiraft.Group, s storage.RangeState) error {
	r.stored.Store(&s)
	r.group.Store(g)
	r.applied, r.stale = s.Applied.Index, true
	r.loadIfStale(g)
	return nil
}

// Appended implements multiraft.StateMachine.
func (r *replica) Appended([]*raftpb.Entry) {}

// Quarantined implements multiraft.StateMachine. The library does not compare replicas.
func (r *replica) Quarantined() bool { return false }
