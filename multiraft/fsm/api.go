// Package fsm replicates an application's state machines in thousands of Raft groups. The groups of a node share
// their connections and fsyncs, and idle groups send no messages.
//
// Implement [StateMachine], [Open] a node in each process, and call [Node.CreateGroup] on each of a group's nodes.
// Send requests to the group's leader: nodes do not forward them. docs/develop/raft-library.md lists costs and limits.
package fsm

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"go.uber.org/zap"
)

// NodeID identifies a node and its data directory. It is not 0. A node that loses its data needs a new ID.
type NodeID uint64

// GroupID identifies a Raft group. It is neither 0 nor the largest uint64.
type GroupID uint64

// StateMachine is one replica's copy of a group's state. It need not be durable. Its methods are called one at a time,
// but concurrently with the application's own reads, and must not call the Node.
//
// After a restart, or to catch up, a replica creates a new state machine, restores a snapshot and reapplies the later
// commands. A state machine that implements [io.Closer] is closed before it is replaced, and when its replica is
// removed or its node closed. Reads still in progress must then see its last state, or fail. [Config.OnErase] tells
// a removal from the other cases.
type StateMachine interface {
	// Apply executes a committed command, and returns the result for Propose. It must be deterministic, and must not
	// modify or retain the command. It should be quick, because groups share workers. A panic ends the process.
	// An error is a result like any other: to report a local failure, implement [IndexedStateMachine].
	Apply(command []byte) (result any)
	// Snapshot writes the entire state. The group's commands wait meanwhile. An error fails CreateGroup; later
	// errors are logged, and the call is retried.
	Snapshot(w io.Writer) error
	// Restore replaces the entire state with one that Snapshot wrote. An error stops the replica.
	Restore(r io.Reader) error
}

// IndexedStateMachine is a StateMachine that learns the position of each command, and can report a local failure.
type IndexedStateMachine interface {
	StateMachine
	// ApplyAt is called instead of Apply. index increases with every command of the group, with gaps. It is the same
	// on every replica and after a restart, except that it is 0 if a command that version 0.4.0 stored is reapplied.
	//
	// err is for failures that other replicas may not have, such as an I/O error. It stops this replica, and the
	// command is applied again after a restart. Report an invalid command in result, or it will stop all replicas.
	ApplyAt(index uint64, command []byte) (result any, err error)
}

// Config configures a Node. The first five fields are required.
type Config struct {
	ID NodeID
	// Dir is the data directory. It is created if necessary.
	Dir string
	// Listener accepts connections from other nodes. The node closes it, even if Open fails.
	Listener net.Listener
	// Resolve returns a node's current host:port, or "" if it is unknown. It is called concurrently, and must not block.
	Resolve func(NodeID) string
	// NewStateMachine returns a group's initial state, the same on every node. It is called concurrently.
	// An error fails CreateGroup, or stops the replica.
	NewStateMachine func(GroupID) (StateMachine, error)

	// ClusterID keeps clusters apart: nodes connect only if theirs are equal. It cannot be changed.
	ClusterID uint64
	// ServerTLS and ClientTLS secure incoming and outgoing connections. Unless ServerTLS verifies client
	// certificates, anyone who reaches Listener can act as a node.
	ServerTLS, ClientTLS *tls.Config
	// ElectionTimeout is the silence after which a leader is replaced. The default is 1 s, and the minimum 10 ms.
	ElectionTimeout time.Duration
	// OnFatal is called if the disk fails, or a write or Apply hangs for a minute. All requests fail from then on, and
	// the process should exit. It must not block or call the Node.
	OnFatal func(error)
	// OnErase is called before a replica is erased, after its state machine is closed, so that the application can
	// delete its own files. After a crash, the replica may be restored and erased again. It must not call the Node.
	OnErase func(GroupID)
	// Logger defaults to warnings and errors on standard error. Log messages call a group a range.
	Logger *zap.Logger
}

// Status is a replica's view of its group, which may be stale.
type Status struct {
	Leader   NodeID // 0 if unknown
	Voters   []NodeID
	Learners []NodeID // replicas that AddReplica has not promoted yet
}

// MaxCommandBytes is the size limit of a command.
const MaxCommandBytes = 4 << 20

var (
	// ErrOutcomeUnknown means that a proposal may have been applied, may be applied later, or may be lost.
	ErrOutcomeUnknown = errors.New("fsm: outcome unknown")
	// ErrNoReplica means that this node has no replica of the group.
	ErrNoReplica = errors.New("fsm: no replica of the group on this node; try another node")
	// ErrBusy means that the group has too many requests in flight.
	ErrBusy = errors.New("fsm: too many requests in flight; retry later")
	// ErrStopped means that this node's replica has failed. The log has the cause.
	ErrStopped = errors.New("fsm: replica stopped; restart the node, or remove the replica and add it again")
	// ErrUnconfirmed means that a new group waits for its initial members. The error says for which, and why.
	ErrUnconfirmed = errors.New("fsm: the new group is not confirmed yet")
	// ErrFenced means that RecoverGroup on another node has superseded this node's replica, which keeps its data.
	ErrFenced = errors.New("fsm: the group was recovered without this replica; call DiscardReplica, and add it again")
	// ErrReplicaExists means that RestoreGroup has found a replica of the group on this node.
	ErrReplicaExists = errors.New("fsm: this node has or is receiving a replica of the group; use another ID, or call DiscardReplica")
	// ErrClosed means that the node is closed, or has had a fatal error.
	ErrClosed = errors.New("fsm: node is closed")
)

// NotLeaderError rejects a request because this node does not lead the group.
type NotLeaderError struct {
	Leader NodeID // the node to try next; 0 during an election or a leadership transfer
}

func (e *NotLeaderError) Error() string {
	if e.Leader == 0 {
		return "fsm: not the leader, and no leader is known; retry later"
	}
	return fmt.Sprintf("fsm: not the leader; try node %d", e.Leader)
}
