package txn

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Config configures a Service.
type Config struct {
	Node        ids.NodeID
	Incarnation uint64 // of this process; rises with each start of the node
	Logger      *zap.Logger
	Registerer  prometheus.Registerer // nil: no metrics
	// SlowRequest is the duration from which on a transaction is logged, with where its time went (default
	// 300 ms).
	SlowRequest time.Duration
	// Timeout bounds a transaction until its outcome is asked for (default 7 s). The caller's context may end
	// sooner.
	Timeout time.Duration
	// Gone reports whether a node was removed from the cluster. The cluster refuses connections of such a
	// node. nil: no node was removed.
	Gone func(ids.NodeID) bool
	// Clock measures how long an attempt has been running, including time in suspension (default: the
	// machine's).
	Clock clock.Clock
	// Batches reports whether all nodes understand attempts that carry several transactions. nil: they do not.
	Batches func() bool
	// ShortLists reports whether all nodes accept Prepares that list only their own participant, except at the
	// anchor. nil: they do not.
	ShortLists func() bool
	// View calls fn with the spans of op as a linearizable read sees them, again if a read has failed, and returns
	// fn's last error or its own. It serves transactions whose keys are too large for the replies to Prepare.
	// nil: these fail.
	View func(ctx context.Context, op proto.Message, spans []ids.Span, fn func(eval.Pager) error) error
	// Memory limits the responses of transactions; nil: no limit.
	Memory *budget.Broker
	// Step, for tests, is called at each point of the protocol (Point…), by the goroutine that coordinates an
	// attempt. It may block, and it may stop the node.
	Step func(point string, a ids.Attempt)
}

// The points at which Config.Step is called.
const (
	PointPreparedSome = "prepared-some" // the first of several participants is prepared
	PointPreparedAll  = "prepared-all"
	PointBeforeCommit = "before-commit"
	PointCommitted    = "committed" // the anchor has answered; the client does not know yet
	PointBeforeFinish = "before-finish"
	PointFinished     = "finished"      // nothing was changed
	PointResolvedSome = "resolved-some" // the first of several other participants has resolved
	PointResolvedAll  = "resolved-all"
	PointForgotten    = "forgotten"
	PointAborting     = "aborting" // before the coordinator tells participants to abort
)

// Net is how transactions reach ranges and other nodes. All methods may be called concurrently.
type Net interface {
	// Locate returns the ranges that cover a span, in key order. Errors: no route, or ctx's.
	Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error)
	// Step sends one step of a transaction to the leader of the range that owns key, and fills reply. Until
	// ctx ends, it repeats a step that is proven to have had no effect. If again is set, the step is
	// idempotent, and Step also repeats it when its outcome is unknown.
	//
	// The error is *ids.WrongRangeError if the owner of key does not own the whole step. The cache of routes
	// is updated by then, so the caller calls Locate again. It is *ids.AmbiguousError if the outcome is
	// unknown and again is not set, and ctx's if nothing was sent. All others are errors of ids or a gRPC
	// status.
	Step(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, retry bool) error
	// NodeCall asks the transaction service of another node.
	NodeCall(ctx context.Context, to ids.NodeID, call *pontoonpb.TxnNodeCall) (*pontoonpb.TxnNodeReply, error)
	// Alive reports whether this node has heard from another node lately. False does not prove that the other
	// is gone.
	Alive(n ids.NodeID) bool
	// Current is the greatest revision that this node has seen.
	Current() ids.Revision
	// Confirm makes an exchange that begins after the call. It returns the current revision and the
	// compaction floor.
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	// ReadTxn executes a transaction without locks, as a read at one revision. ok is false if the transaction
	// would change something.
	ReadTxn(ctx context.Context, r *pb.TxnRequest) (resp *pb.TxnResponse, ok bool, err error)
	// Range is a linearizable read. It serves operations of a transaction that name a revision.
	Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error)
}

// boundedReads is an optional part of Net. Its methods are Range, but stop reading at about most bytes and
// then return no response. ReadSome is for small bounds. Without them, reads are charged once they are complete.
type boundedReads interface {
	ReadSome(ctx context.Context, r *pb.RangeRequest, most int) (*pb.RangeResponse, int, error)
	ReadWithin(ctx context.Context, r *pb.RangeRequest, most int) (*pb.RangeResponse, int, error)
}

// leaders is an optional part of Net. Its methods use only what this node already knows.
type leaders interface {
	// Leader returns the range of a key and the node that probably leads it, or 0.
	Leader(key []byte) (ids.Span, ids.NodeID)
	// MayBeLeaderless reports whether there is a reason to doubt that the range of a key has a leader.
	MayBeLeaderless(key []byte) bool
}

// unknownLeaders stands in for a Net that knows nothing about leaders.
type unknownLeaders struct{}

func (unknownLeaders) Leader([]byte) (ids.Span, ids.NodeID) { return ids.Span{}, 0 }
func (unknownLeaders) MayBeLeaderless([]byte) bool          { return true }

// Pusher is told what an anchor answered about an undecided attempt: its revision will be greater than
// after.
type Pusher interface {
	RaiseCommitAfter(r ids.RangeID, a ids.Attempt, after ids.Revision)
}
