package multiraft

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftnode"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"
)

// These are the errors of proposals.
var (
	// ErrNotLeader means that the replica does not lead its group.
	ErrNotLeader = errors.New("replica is not the leader")
	// ErrDropped means that Raft did not accept the proposal. Either leadership is being transferred, or the
	// change is not possible now.
	ErrDropped = errors.New("proposal dropped")
)

// Group is one replica of one Raft group on this node. Its methods order the work of a turn and call the state
// machine. The state is in its parts, which Host.assemble connects.
type Group struct {
	// These are set once.
	host    *Host
	r       ids.RangeID
	replica ids.ReplicaID
	sm      StateMachine
	done    chan struct{} // closed when no worker will ever touch the group again

	timer  turnTimer   // owned by the worker
	missed missedTicks // owned by the ticker

	// These are atomic.
	leaderNode atomic.Uint64 // node of the leader, 0 if unknown
	ticks      atomic.Bool   // see ScheduleTicks

	// These say which of their fields other goroutines may use.
	inbox     inbox
	members   members
	published publishedStatus
	authority authority

	// The worker that holds the group owns the rest.
	raft      raftnode.Node
	log       *raftlog.Log
	appender  appender
	sender    sender
	toApply   applyQueue
	truncator truncator
	snapshots snapshotSource
	sleep     sleeper
	election  elector
	early     *earlyEntries // nil unless this leader has unproven entries
	pace      commitPace
	guard     panicGuard
	tracer    tracer

	status      Status
	local       []*raftpb.Message   // responses of this replica to itself
	heardLeader bool                // in this turn
	input       turnInput           // being read
	again       bool                // Process should be called again
	stopped     error               // why the replica has stopped for good
	fresh       *storage.RangeState // from a snapshot; Restored has to be called
	reloading   bool                // Raft is new, and the log writer still has jobs of the old one; see reload
}

// publishedStatus is the copy of a group's status that other goroutines read.
type publishedStatus struct {
	mu     sync.Mutex
	status Status // written under mu, and only by the worker that holds the group
}

func (p *publishedStatus) load() Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.status
}

// store takes the lock only if the status has changed.
func (p *publishedStatus) store(s *Status) {
	if *s != p.status {
		p.mu.Lock()
		p.status = *s
		p.mu.Unlock()
	}
}

// Range returns the group's range.
func (g *Group) Range() ids.RangeID { return g.r }

// Status returns the newest published status. Any goroutine may call it.
func (g *Group) Status() Status { return g.published.load() }

// Schedule requests a call of StateMachine.Process. Any goroutine may call it. All calls before Process
// begins count as one.
func (g *Group) Schedule() { g.inbox.raise(evSchedule) }

// ScheduleTicks makes the host call StateMachine.Process at least once per period while this replica leads
// and is awake. The calls come with the ticks of Raft, so they cost no turns of their own, and a proposed
// entry replaces heartbeats. If ticks are rarer than that, ScheduleTicks does nothing and returns false. Any
// goroutine may call it.
func (g *Group) ScheduleTicks(period time.Duration) bool {
	if g.host.cfg.HeartbeatInterval > period {
		return false
	}
	g.ticks.Store(true)
	return true
}

// Descriptor returns the newest descriptor that this replica knows. Any goroutine may call it.
func (g *Group) Descriptor() *ids.Descriptor { return g.members.desc.Load() }

// SetDescriptor sets the nodes of the replicas. StateMachine.Apply calls it when an entry changes them. A change
// that removes a replica must be durable by then, because that replica is told.
func (g *Group) SetDescriptor(d *ids.Descriptor) {
	g.announceRemovals(d)
	old := g.members.desc.Swap(d)
	g.host.trackPeers(old, d)
	g.authority.update(&g.status, g.log.Conf, &g.members)
	g.leaderNode.Store(uint64(g.members.nodeOf(g.status.Leader)))
}

// ReplicaNode returns the node of a replica. Any goroutine may call it.
func (g *Group) ReplicaNode(id ids.ReplicaID) (ids.NodeID, bool) { return g.Descriptor().NodeOf(id) }

// Propose appends an entry to the log and returns its index. If it fails with ErrNotLeader or ErrDropped, it
// had no effect. The data must not be changed afterwards. Only the group's StateMachine may call it, from one
// of its methods.
func (g *Group) Propose(data []byte) (index uint64, err error) {
	return g.propose(func() error { return g.raft.Propose(data) })
}

// ProposeConfChange appends a configuration change and returns its index. If the change is not possible now,
// Raft replaces it by an empty entry, which the proposer then finds at that index. Only the group's
// StateMachine may call it, from one of its methods.
func (g *Group) ProposeConfChange(cc raftpb.ConfChangeI) (index uint64, err error) {
	return g.propose(func() error { return g.raft.ProposeConfChange(cc) })
}

func (g *Group) propose(step func() error) (uint64, error) {
	if g.status.Role != Leader || g.stopped != nil {
		return 0, ErrNotLeader
	}
	if err := g.guard.raft(step); err != nil {
		return 0, ErrDropped
	}
	g.status.Last++ // Group.turn has already counted the entries that Raft appended itself
	g.host.metrics.proposals.Inc()
	return g.status.Last, nil
}

// ApplyConfChange applies a committed configuration change and returns the new configuration.
// StateMachine.Apply calls it for each change that it does not reject.
func (g *Group) ApplyConfChange(cc raftpb.ConfChangeI) *raftpb.ConfState {
	_ = g.guard.raft(func() error { g.log.Conf = g.raft.ApplyConfChange(cc); return nil })
	if g.status.Role == Leader {
		// From now on this leader tells a removed replica to stop. If it then failed before the followers had
		// learned of the commit, they would wait forever for that replica's vote.
		g.TellCommit(g.status.Commit)
	}
	g.authority.update(&g.status, g.log.Conf, &g.members)
	_ = g.guard.raft(func() error { g.raft.RepeatReadsIfAlone(); return nil })
	return g.log.Conf
}

// Later says that only the first n entries of the current StateMachine.Apply are applied, because the next
// one has to wait. Apply gets the others after the next Schedule. Only StateMachine.Apply may call it.
func (g *Group) Later(n int) { g.toApply.taken = n }

// Behind returns how many entries another replica lacks, as far as this leader knows. ok is false if the
// leader cannot tell, if the replica's node is unreachable, or if the replica waits for a snapshot. Only the
// group's StateMachine may call it, from one of its methods.
func (g *Group) Behind(id ids.ReplicaID) (entries uint64, ok bool) {
	g.raft.Peers(func(other uint64, pr tracker.Progress) {
		if other == uint64(id) && pr.Match > 0 && pr.State != tracker.StateSnapshot && g.members.lives(other) {
			entries, ok = g.status.Last-min(pr.Match, g.status.Last), true
		}
	})
	return entries, ok
}

// ReadIndex requests a proof that this replica leads now, and a commit index from a moment after the call.
// StateMachine.ReadState gets the result if the replica still leads in the same term. Otherwise there is no
// result, and Changed reports the end of the term.
//
// Meanwhile the group stays awake, and the request is repeated with every heartbeat. Only the group's
// StateMachine may call ReadIndex, from one of its methods.
func (g *Group) ReadIndex(context string) error {
	// A follower would forward the request, and the response would prove another replica's leadership.
	if g.status.Role != Leader || g.stopped != nil {
		return ErrNotLeader
	}
	return g.guard.raft(func() error { g.raft.ReadIndex(context, g.status.Term); return nil })
}

// Installing reports whether a snapshot is replacing the replica's data in the engine. The state machine must
// not write that data then. Only the group's StateMachine may call it, from one of its methods.
func (g *Group) Installing() bool { return g.appender.installing }

// TellCommit tells the other replicas without delay when an index is committed. Otherwise they learn it with
// the next entries or the next heartbeat. Only the group's StateMachine may call it, from one of its methods.
func (g *Group) TellCommit(index uint64) { g.sender.queue.tell = max(g.sender.queue.tell, index) }

// TransferLeader asks the group's leader to transfer its leadership to a voter. The voter must be up to date
// within an election timeout. Any goroutine may call it.
func (g *Group) TransferLeader(to ids.ReplicaID) {
	g.inbox.enqueue(command{kind: commandTransfer, replica: to})
}

// Campaign makes the replica campaign. Any goroutine may call it.
func (g *Group) Campaign() { g.inbox.enqueue(command{kind: commandCampaign}) }

// Wake ends the sleep of the group, here and at the leader. Any goroutine may call it, for example when the
// group does not respond.
func (g *Group) Wake() { g.inbox.enqueue(command{kind: commandWake}) }

// stopCorrupt stops the replica for good. It keeps its data but sends no messages and no votes. Status.Stopped
// lets the node have it replaced.
func (g *Group) stopCorrupt(err error) {
	if g.stopped != nil {
		return
	}
	g.stopped = err
	if g.host.cfg.Engine.Err() != nil {
		return // the engine has reported the cause, which says nothing about this replica's data
	}
	g.host.metrics.damaged.Inc()
	g.host.log.Error("replica stopped: it is corrupt and must be rebuilt from its peers",
		zap.Uint64("range", uint64(g.r)), zap.Uint64("replica", uint64(g.replica)), zap.Error(err), zap.Stack("stack"))
}
