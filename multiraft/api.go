package multiraft

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/multiraft/rafttrace"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// Config configures a Host.
type Config struct {
	Node      ids.NodeID
	Engine    *storage.Engine
	Transport transport.Transport
	// Workers step groups (default: GOMAXPROCS, at least 2).
	Workers int
	// HeartbeatInterval is the length of a tick of an awake group (default 100 ms). ElectionTimeout is the
	// shortest silence after which a follower campaigns (default 1 s).
	HeartbeatInterval, ElectionTimeout time.Duration
	// TickWith is another host of this node. Its ticker ticks this host as well, so that the process wakes
	// once for both. It has to be started before this host, and closed after it. nil: this host has a ticker.
	TickWith *Host
	// Seed makes the random delays between elections repeatable in tests. 0 means random. Raft's own timeouts
	// have no seed.
	Seed int64
	// SnapshotBytesPerSecond bounds the rate of all snapshots that this node sends together. The default is
	// 32 MiB/s, because clients come first.
	SnapshotBytesPerSecond int64
	// SnapshotBytes estimates the size of a local replica's snapshot. The log is kept for a replica that is down for as
	// long as it is much smaller than that. Workers call it. If it is nil, a busy group keeps its log for an election timeout.
	SnapshotBytes func(ids.RangeID) int64
	// DropHistory, if set, deletes the data that state machines keep only for readers. It is called when a replica lacks
	// the disk space to catch up, before the engine is defragmented. It must return soon after its context ends.
	DropHistory func(context.Context)
	// AcceptSnapshot decides about a snapshot for a range without a replica on this node. It returns the
	// state machine of the new replica, or an error that refuses the snapshot. If it is nil, all such
	// snapshots are refused.
	//
	// It is called before any data arrives, with Descriptor, Replica, ConfState and Applied set. It must not
	// block. The first call of the state machine is Restored.
	AcceptSnapshot func(storage.RangeState) (StateMachine, error)
	// Displace stops the replicas on this node that a range outlives (see ids.Descriptor.Outlives) and with
	// which it shares keys. It returns their ranges. A snapshot of the range is about to replace them, with
	// their data.
	//
	// The error says that another replica overlaps. Displace may block. If it is nil, no snapshot replaces
	// other replicas.
	Displace func(*ids.Descriptor) ([]ids.RangeID, error)
	// OnRemoved is called when a replica on this node was removed from its group. The host knows that from a
	// quorum that has applied the change, or from messages for a successor on this node. Both can be lost;
	// see Group.LearnChange. OnRemoved must not block.
	OnRemoved func(ids.RangeID, ids.ReplicaID)
	// Vouch reports whether a replica of the placement group is on this node and has promised no later term than
	// the given one; see Group.ProposeEarly. It must not block. If it is nil, this node never vouches.
	Vouch func(replica ids.ReplicaID, term uint64) bool
	// Unready reports whether a local replica should not lead for now, as when it cannot apply entries. It then votes, but
	// accepts no leadership transfer, and campaigns only if no other replica wins. Workers call it. It may be nil.
	Unready func(ids.RangeID) bool
	// OnLogWrite lets tests check the entries of each log write before they reach the disk. It may be nil.
	OnLogWrite func(ids.RangeID, []*raftpb.Entry)
	// Trace lets simulations observe and stall replicas. It may be nil.
	Trace rafttrace.Func
	// OnStuck is called once, when an operation has taken more than a minute. Usually the disk does not
	// answer. The process then has to end without closing the host, because Close might wait as well. OnStuck
	// must not block.
	OnStuck func(error)
	// Problems gets the copies that cannot end. It may be nil.
	Problems *problem.Board
	Logger   *zap.Logger
	// Registerer registers the metrics. If a process has several hosts, each needs a wrapper with a label of
	// its own. nil: no metrics.
	Registerer prometheus.Registerer
	// Etcd has the metrics that all hosts of a node share. nil: they are not exported.
	Etcd *EtcdMetrics
}

// Role is the present role of a replica in its group.
type Role uint8

// The roles of a replica.
const (
	Follower Role = iota
	Candidate
	Leader
	Learner
)

// Status is a replica's view of its group. Group.Status returns the newest published one. Any goroutine may
// call it.
type Status struct {
	Range   ids.RangeID
	Replica ids.ReplicaID
	Role    Role
	Term    uint64
	Leader  ids.ReplicaID // 0 if unknown
	Commit  uint64
	Applied uint64
	Last    uint64 // last log index
	// TermStart is the index of the first entry of the leader's own term. It is set only on a leader.
	TermStart uint64
	Asleep    bool
	// Incomplete means that a leader sleeps although a replica on an unreachable node lacks entries.
	Incomplete bool
	// Stopped means that the replica has stopped permanently after an error. It neither votes nor applies entries.
	Stopped bool
	// Busy estimates how long the replica has occupied workers.
	Busy time.Duration
}

// ReadState answers Group.ReadIndex.
type ReadState struct {
	Context string
	Index   uint64
}

// StateMachine is the application's part of a group. The worker that holds the group calls its methods. So
// there is one call at a time, but from changing goroutines. The methods may use the engine. They must not
// wait for other groups, for the network, or for a client.
//
// All replicated state must be stored in the engine, inside the span of the group's descriptor. Snapshots carry
// nothing else, so a new replica would silently lack any other state. Package fsm has no such restriction.
//
// One turn of a group has this order. Raft steps messages and ticks. Changed is called if role, term or
// leader changed. Process is called if Schedule was called or if it returned true last time. Then Ready is
// handled: appends go to the log writer, and Apply and ReadState are called.
//
// The Raft messages of a turn leave after its Process. So an answer to them proves leadership at a moment
// after Process.
type StateMachine interface {
	// Process handles everything that was queued for this group by other goroutines. It may call the Group's
	// proposing methods. It returns true if it should be called again soon.
	Process(g *Group) (again bool)
	// Changed reports a new role, term or leader. It is called before any event of the new term.
	Changed(g *Group, s Status)
	// Apply applies committed entries, in order and without gaps. It first answers the requests that wait for
	// them. It then writes one batch with all their effects and the applied index (storage.Batch.SetApplied).
	// The batch needs a sync only if it has a configuration change, and g.SetDescriptor must follow that sync.
	//
	// Empty entries count, for example a new leader's first one. For each configuration change, Apply calls
	// g.ApplyConfChange. An entry that has to wait for another group is postponed with g.Later. An error
	// stops this replica for good, because it is damaged. The node continues.
	Apply(g *Group, entries []*raftpb.Entry) error
	// ReadState delivers the result of g.ReadIndex, if the replica still leads in the same term.
	ReadState(g *Group, r ReadState)
	// Restored reports that a snapshot was ingested. All state in memory that derives from the replica's data
	// is invalid then.
	Restored(g *Group, s storage.RangeState) error
	// Idle reports whether the group may go to sleep, because no work is queued or under way.
	Idle() bool
	// Appended reports new log entries. It is only a hint: they are neither durable nor committed.
	Appended(entries []*raftpb.Entry)
	// Quarantined reports whether the replica's data may be inconsistent with that of the others, so that it must
	// neither send snapshots nor accept the leadership. Unlike the other methods, it is called from any goroutine.
	Quarantined() bool
}

// GroupConfig describes a replica to Host.Add.
type GroupConfig struct {
	State        storage.RangeState
	StateMachine StateMachine
	// Campaign makes the replica campaign at once. It is set for a single replica, for the right side of a
	// split, and for the preferred leader at the first start.
	Campaign bool
	// Born means that the group has just been created on this node. Its other replicas may have started
	// earlier, and may ask for votes.
	Born bool
}
