// Package raftnode wraps the Raft library's RawNode for one replica. It adds what the library leaves to its caller:
// it tracks the reads and leadership transfers in flight, repeats requests that the library drops, and
// summarizes the followers' progress. It does no I/O of its own, and is not safe for concurrent use.
package raftnode

import (
	"github.com/pontoon-kv/pontoon/multiraft/internal/raftlog"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	// msgBytesMax bounds the entries of one append message, and of one Apply.
	msgBytesMax = 1 << 20
	// inflightBytesMax and inflightCountMax bound the appends that a leader has in flight to one follower.
	inflightBytesMax = 4 << 20
	inflightCountMax = 256
)

// Config describes a replica.
type Config struct {
	ID            uint64
	ElectionTicks int
	Log           *raftlog.Log
	Logger        raft.Logger
	// Alive reports whether the node of another replica is reachable.
	Alive func(id uint64) bool
}

// Node is the Raft state of one replica.
type Node struct {
	*raft.RawNode
	cfg Config

	// Soft is the role and the leader as of the last Ready.
	Soft raft.SoftState
	// Transferring is set while a leadership transfer may be in progress.
	Transferring bool

	yielded    uint64           // the last target of Yield
	timeoutNow *raftpb.Message  // see RememberTimeoutNow; may be nil
	reads      []read           // in flight
	readStates []raft.ReadState // from Ready, not delivered yet
}

// New returns a node that is unusable before Start.
func New(cfg Config) Node { return Node{cfg: cfg} }

// Start creates a new RawNode, as a follower, from the log and a hard state. It drops the output of an earlier one.
func (n *Node) Start(hard *raftpb.HardState) (err error) {
	n.cfg.Log.Hard = hard
	n.cfg.Log.Leads = func() bool { return n.BasicStatus().RaftState == raft.StateLeader }
	n.RawNode, err = raft.NewRawNode(&raft.Config{
		ID:                        n.cfg.ID,
		ElectionTick:              n.cfg.ElectionTicks,
		HeartbeatTick:             1,
		Storage:                   n.cfg.Log,
		Applied:                   n.cfg.Log.Applied.Index,
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             msgBytesMax,
		MaxUncommittedEntriesSize: 0, // unlimited: the state machine has a bound, and relies on the order
		MaxInflightMsgs:           inflightCountMax,
		MaxInflightBytes:          inflightBytesMax,
		CheckQuorum:               true,
		PreVote:                   true,
		ReadOnlyOption:            raft.ReadOnlySafe,
		DisableProposalForwarding: true,
		StepDownOnRemoval:         true,
		Logger:                    n.cfg.Logger,
	})
	n.Soft, n.readStates = raft.SoftState{RaftState: raft.StateFollower}, nil
	return err
}

// TakeReady consumes one Ready and returns its messages, which include the requests to append and to apply.
func (n *Node) TakeReady() []*raftpb.Message {
	rd := n.Ready()
	if rd.SoftState != nil {
		n.Soft = *rd.SoftState
	}
	n.readStates = append(n.readStates, rd.ReadStates...)
	return rd.Messages
}

// Step passes a message to Raft. Errors are ignored, because they only say that the message is useless.
func (n *Node) Step(m *raftpb.Message) { _ = n.RawNode.Step(m) }

// Leads reports whether the replica leads in a term. Unlike Soft, it reflects every message stepped so far.
func (n *Node) Leads(term uint64) bool {
	s := n.BasicStatus()
	return s.RaftState == raft.StateLeader && s.GetTerm() == term
}

// LeaveJoint makes a leader propose the end of a joint configuration if Raft has failed to. Raft drops that proposal
// during a leadership transfer, and retries only after applying another entry, which an idle group never does.
func (n *Node) LeaveJoint() {
	if l := n.cfg.Log; l.Conf.GetAutoLeave() && l.Applied.Index == l.Last() && !n.Transferring {
		_ = n.ProposeConfChange(&raftpb.ConfChangeV2{}) // if it is dropped, the next tick retries
	}
}

// SnapshotDone reports the result of a snapshot to Raft.
func (n *Node) SnapshotDone(to uint64, err error) {
	status := raft.SnapshotFinish
	if err != nil {
		status = raft.SnapshotFailure
	}
	n.ReportSnapshot(to, status)
}
