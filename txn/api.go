package txn

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/peer/multicall"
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
	Incarnation uint64 // increases with each start of the node
	Logger      *zap.Logger
	Registerer  prometheus.Registerer // nil: no metrics
	// SlowRequest is the latency above which a transaction is logged with its timings (default 300 ms).
	SlowRequest time.Duration
	// Timeout limits a transaction until the anchor is asked to decide it (default 7 s). The caller's context may
	// expire sooner.
	Timeout time.Duration
	// Gone reports whether a node was removed from the cluster, which then rejects its connections.
	Gone func(ids.NodeID) bool
	// Clock measures the age of attempts, including time during which the machine was suspended.
	Clock clock.Clock
	// Decide sends a step to the placement group; see package decider. It retries like Net.Step.
	Decide func(context.Context, *pontoonpb.DecideCall) (*pontoonpb.DecideReply, error)
	// View calls fn with a linearizable view of the spans of op, and calls it again if a read fails. It returns fn's
	// last error, or its own. It serves transactions that read too much data for the Prepare responses.
	View func(ctx context.Context, op proto.Message, spans []ids.Span, fn func(eval.Pager) error) error
	// Steps is Net.Step for many ranges, with one call to each node.
	Steps func(context.Context, multicall.Round)
	// Forwarder sends transactions to other coordinators.
	Forwarder Forwarder
	// Breakers are the circuit breakers that the services of a node share.
	Breakers *breaker.Set
	// Memory limits the memory of responses.
	Memory *budget.Broker
	// Step is a test hook. The goroutine that coordinates an attempt calls it at each Point… of the protocol. It may
	// block, and it may stop the node.
	Step func(point string, a ids.Attempt)
}

// The points at which Config.Step is called.
const (
	PointPreparedSome = "prepared-some" // the first of several participants is prepared
	PointPreparedAll  = "prepared-all"
	PointBeforeCommit = "before-commit"
	PointCommitted    = "committed" // the anchor has responded; the client does not know yet
	PointBeforeFinish = "before-finish"
	PointFinished     = "finished"      // the transaction wrote nothing
	PointResolvedSome = "resolved-some" // the first of several other participants has resolved
	PointResolvedAll  = "resolved-all"
	PointForgotten    = "forgotten"
	PointAborting     = "aborting" // before the coordinator tells participants to abort
)

// Net is how transactions reach ranges and other nodes. All methods may be called concurrently.
type Net interface {
	// Locate returns the ranges that cover a span, in key order. Errors: no route, or ctx's.
	Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error)
	// Step sends one step of a transaction to the leader of the range that owns key, and fills reply. Until ctx is
	// done, it retries a step that provably had no effect. If retry is set, the step is idempotent, and is also
	// retried when its outcome is unknown.
	//
	// The error is *ids.WrongRangeError if the owner of key does not own the whole step. The range cache is up to
	// date by then, so the caller should call Locate again. It is *ids.AmbiguousError if the outcome is unknown and
	// retry is not set, and ctx's error if nothing was sent. Any other is an error of package ids or a gRPC status.
	Step(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, retry bool) error
	// NodeCall calls the transaction service of another node.
	NodeCall(ctx context.Context, to ids.NodeID, call *pontoonpb.TxnNodeCall) (*pontoonpb.TxnNodeReply, error)
	// Alive reports whether this node has heard from another node recently. False does not prove that it is down.
	Alive(n ids.NodeID) bool
	// Current is the greatest revision that this node has seen.
	Current() ids.Revision
	// Confirm returns the current revision and the compaction floor, from a request to the sequencer that starts
	// after the call.
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	// ReadTxn executes a transaction without locks, as a read at one revision. ok is false if the transaction
	// would change something.
	ReadTxn(ctx context.Context, r *pb.TxnRequest) (resp *pb.TxnResponse, ok bool, err error)
	// Range is a linearizable read. It serves operations of a transaction that name a revision.
	Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error)
	// ReadSome and ReadWithin are Range, but stop reading at about limit bytes and then return no response. They also
	// return the size that they have seen. ReadSome is for small limits.
	ReadSome(ctx context.Context, r *pb.RangeRequest, limit int) (*pb.RangeResponse, int, error)
	ReadWithin(ctx context.Context, r *pb.RangeRequest, limit int) (*pb.RangeResponse, int, error)
	// MayBeLeaderless reports whether there is a reason to doubt that the range of a key has a leader. It sends no request.
	MayBeLeaderless(key []byte) bool
	// Pace returns the node's meter, which batches and recovery adapt to.
	Pace() *pace.Meter
}

// Forwarder has other nodes coordinate transactions. All methods may be called concurrently.
type Forwarder interface {
	// ProbableLeader returns the cached range of a key, or nil, and the node that a request for it would be sent to.
	ProbableLeader(key []byte) (*ids.Descriptor, ids.NodeID)
	// Hub returns the sequencer's node, or 0 if that is unknown.
	Hub() ids.NodeID
	// ForwardToLeader has the leader of a key's range coordinate a request. If done is false, the request has had no effect.
	// Otherwise err is the request's own error, or an *ids.AmbiguousError if the reply was lost.
	ForwardToLeader(ctx context.Context, key []byte, op proto.Message) (resp proto.Message, done bool, err error)
	// ForwardToHub is ForwardToLeader for the hub. With a response, it returns the hub's Service.HasSpareCapacity.
	ForwardToHub(ctx context.Context, op proto.Message) (resp proto.Message, spare, done bool, err error)
	// ForwardedBytes returns the memory of the requests that this node is coordinating for others.
	ForwardedBytes() int64
}

// Pusher tells a local range that holds a lock what the anchor has reported: if the undecided attempt commits, its
// revision will be greater than after. Reads up to that revision can then ignore the lock.
type Pusher interface {
	RaiseCommitAfter(r ids.RangeID, a ids.Attempt, after ids.Revision)
}
