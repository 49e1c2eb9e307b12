package optional

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/vouch"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Liveness is a lease.Records that knows which nodes are reachable.
type Liveness interface {
	// Alive reports whether a node is reachable from this one. It does not block.
	Alive(ids.NodeID) bool
}

// Forwarder is a lease.Records that can have another node coordinate a request.
type Forwarder interface {
	// Forward has the leader of the range that owns key coordinate a request. If done is false, the request has
	// had no effect.
	Forward(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message) (
		done bool, err error)
}

// BoundedReader is a txn.Net that can limit the size of a read. Its methods are Range, but stop reading at about
// limit bytes and then return no response. ReadSome is for small limits. Without them, a read's memory is charged
// once it is complete.
type BoundedReader interface {
	ReadSome(ctx context.Context, r *pb.RangeRequest, limit int) (*pb.RangeResponse, int, error)
	ReadWithin(ctx context.Context, r *pb.RangeRequest, limit int) (*pb.RangeResponse, int, error)
}

// LeaderCache is a txn.Net that caches the leaders of ranges. Its methods send no requests.
type LeaderCache interface {
	// Leader returns the range of a key and the node that probably leads it, or 0.
	Leader(key []byte) (ids.Span, ids.NodeID)
	// MayBeLeaderless reports whether there is a reason to doubt that the range of a key has a leader.
	MayBeLeaderless(key []byte) bool
}

// Avoider is an agent.RangeClient that can route around the nodes whose leaders were evicted.
type Avoider interface{ Avoid(nodes []ids.NodeID) }

// SpanDirectory is a rangeclient.Directory that finds ranges by key. Any other Directory is read whole.
type SpanDirectory interface {
	// Lookup returns at least the ranges that overlap one of the spans or end at its start.
	Lookup(ctx context.Context, spans []ids.Span) ([]*ids.Descriptor, error)
}

// IndexedDirectory is a SpanDirectory that also finds ranges by ID.
type IndexedDirectory interface {
	SpanDirectory
	Range(ctx context.Context, id ids.RangeID) (*ids.Descriptor, error)
}

// ProvingSequencer is a rangeclient.Sequencer that lets readers prove claims. Without it, leaders prove all claims.
type ProvingSequencer interface{ Prover() *vouch.Prover }

// MonitoredSequencer is a rangeclient.Sequencer that knows for how long the sequencer has been unreachable.
type MonitoredSequencer interface{ Silent() time.Duration }
