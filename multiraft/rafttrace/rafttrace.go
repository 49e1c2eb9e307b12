// Package rafttrace names the points between a replica's append, sync, apply and send. Simulations observe them
// to check Raft's invariants, and to stall or crash a node at a chosen point.
package rafttrace

import (
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.etcd.io/raft/v3/raftpb"
)

// Point is a place in the code of a Raft host.
type Point string

// The points, in the order in which an entry passes them.
const (
	BeforeSend   Point = "before-send"   // a turn has ended, and its messages are still in the outbox
	BeforeAppend Point = "before-append" // the log writer has a job, and has written nothing of it
	AfterSync    Point = "after-sync"    // the job is durable, and its acknowledgements have not been sent
	AfterAck     Point = "after-ack"     // they have been sent, and the replica does not know that the job is done
	BeforeApply  Point = "before-apply"  // entries are committed and durable
	AfterApply   Point = "after-apply"   // the state machine has applied them, usually without a sync

	Elected       Point = "elected"        // the replica has become the leader, and has sent nothing yet
	BeforeInstall Point = "before-install" // a snapshot has been received and accepted
	AfterInstall  Point = "after-install"  // it is in the engine, and has not been acknowledged
)

// Event is one replica passing a point. Its contents must not be modified.
type Event struct {
	Point   Point
	Replica ids.ReplicaID
	Range   *ids.Descriptor // as the replica knows it
	// Entries are those being appended or applied. At Elected, it holds the index and term of the last entry
	// before the leader's own.
	Entries []*raftpb.Entry
	// Term is the replica's current term. It is 0 at the points of the log writer and of snapshots.
	Term uint64
}

// Func observes events. It is called on the goroutine that does the work, without locks, so it can stall that
// work by blocking.
type Func func(Event)
