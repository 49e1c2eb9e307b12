package router

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Ranges are the replicas on this node. *rangegroup.Host implements it and documents the contract of each
// method.
type Ranges interface {
	Submit(req rangegroup.Request, done func(resp proto.Message, err error))
	Confirm(r ids.RangeID, gen ids.Generation, done func(rangegroup.Claim, error))
	ConfirmUnproven(r ids.RangeID, gen ids.Generation, done func(rangegroup.Claim, error))
	ConfirmAllLocal(items []*pontoonpb.ConfirmItem, unproven bool, done func(int, rangegroup.Claim, error))
	Note(r ids.RangeID, c rangegroup.Claim)
	LocalClaim(r ids.RangeID) (rangegroup.Claim, bool)
	LocalClaimBesideLocks(r ids.RangeID, span ids.Span) (rangegroup.Claim, bool)
	WaitApplied(ctx context.Context, r ids.RangeID, index uint64) error
	Read(ctx context.Context, r ids.RangeID, span ids.Span, at ids.Revision, q eval.Query) (eval.Part, error)
	ReadTogether(needed []rangegroup.LogPosition, f func(rangegroup.Reader))
	DescriptorsAround(span ids.Span) []*ids.Descriptor
	Status(r ids.RangeID) (rangegroup.Status, bool)
}

// CallKind selects the handler of the other node that serves a call.
type CallKind uint8

// The calls that a Client, and its users, make to other nodes.
const (
	CallRange   CallKind = iota + 1 // pontoonpb.RangeCall → RangeReply
	CallConfirm                     // pontoonpb.ConfirmCall → ConfirmReply
	CallNode                        // pontoonpb.NodeStatusRequest → NodeStatusResponse
	CallTxn                         // pontoonpb.TxnNodeCall → TxnNodeReply
	CallFeed                        // pontoonpb.FeedCall → FeedReply
	CallForward                     // pontoonpb.RangeCall → RangeReply, see Client.Forward
	CallGets                        // pontoonpb.GetsCall → GetsReply
	CallSteps                       // pontoonpb.MultiCall → MultiReply, with the payloads of CallRange
)

// Sender makes calls to other nodes.
type Sender interface {
	// Go sends one call, once. done is called exactly once and must not block. Calls of one kind to one node
	// arrive in the order of Go. ctx may be used after Go has returned.
	//
	// An error of the callee arrives as one of ids' typed errors or as a gRPC status. After any other error
	// the outcome is unknown, unless NotSent reports that the call had none.
	Go(ctx context.Context, to ids.NodeID, kind CallKind, payload []byte, done func([]byte, error))
	// NotSent reports whether err, from done, proves that the call was never handed to a connection.
	NotSent(err error) bool
	// Alive reports whether this node has heard from another node within an election timeout.
	Alive(n ids.NodeID) bool
}

// Directory lists the ranges of the cluster. The client asks it only if its cache has no range for a key.
type Directory interface {
	Descriptors(ctx context.Context) ([]*ids.Descriptor, error)
	// Lookup returns at least the ranges that overlap one of the spans or end at its start.
	Lookup(ctx context.Context, spans []ids.Span) ([]*ids.Descriptor, error)
}

// Sequencer gives the current revision of the whole keyspace.
type Sequencer interface {
	// Current returns the greatest revision that this node has seen the sequencer confirm.
	Current() ids.Revision
	// Confirm makes an exchange that begins after the call. It returns the current revision and the
	// compaction floor.
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	// SequencerNode returns the node that runs the sequencer, or 0 if that is unknown. That node coordinates contended
	// transactions.
	SequencerNode() ids.NodeID
	// Silent returns for how long the sequencer has been unreachable.
	Silent() time.Duration
	// Prover lets readers prove claims, so that leaders need not.
	Prover() *vouch.Prover
	// Pace returns the node's meter, which the queues of calls adapt to.
	Pace() *pace.Meter
}

// Txner executes a request whose keys lie in several ranges: a *pb.TxnRequest or *pb.DeleteRangeRequest that
// has passed the checks. Its errors are:
//
//   - etcd's gRPC errors for the client's own mistakes
//   - *ids.AmbiguousError if the outcome is unknown
//   - one of ids' retryable errors, or the context's, if the request had no effect
//
// It retries by itself while there is time, so the client does not retry after an error.
type Txner interface {
	Execute(ctx context.Context, op proto.Message, spans eval.Spans) (proto.Message, error)
}

// Tracer traces requests. *tracing.Tracer implements it.
type Tracer interface {
	// Traces reports whether the call that ctx belongs to is traced.
	Traces(ctx context.Context) bool
	// Header returns what tells another node to which trace a call belongs; nil: it is not traced.
	Header(ctx context.Context) []byte
	// Parts adds the parts of a request that began at a time, and has ended, to the trace of its call.
	Parts(ctx context.Context, begun time.Time, r *pontoonpb.SlowRequest)
}

// Config configures a Client.
type Config struct {
	Node ids.NodeID
	// ElectionTimeout (default 1 s) scales the timeouts. A request may take 5 s and two election timeouts.
	ElectionTimeout time.Duration
	// SlowRequest is the duration from which on a request is logged, with the time of each phase (default 300
	// ms).
	SlowRequest time.Duration
	// Caller returns the address and the user of the client that a request comes from. It is called for slow
	// requests only.
	Caller func(ctx context.Context) (address, user string)
	// Tracer gets the parts of the requests that it traces; nil: none is traced.
	Tracer Tracer
	// ChunkBytes is the target size of the chunks of a stream (default: etcd's greatest request).
	ChunkBytes int
	// ForwardsReads, if set, reports whether all nodes serve forwarded read-only Txns. Otherwise none is forwarded.
	ForwardsReads func() bool
	// OnDescriptor, if set, is called with each descriptor that enters the range cache. It must not block.
	OnDescriptor func(*ids.Descriptor)
	Logger       *zap.Logger
	Registerer   prometheus.Registerer // nil: no metrics
}

// Deps are the parts of the node that a Client uses.
type Deps struct {
	Ranges    Ranges
	Sender    Sender
	Directory Directory
	Sequencer Sequencer
	Memory    *budget.Broker // for what is read for other nodes
	Disk      diskread.Gate  // of the engine that has the replicas
}
