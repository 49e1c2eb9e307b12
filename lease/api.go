package lease

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/breaker"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/pace"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Config configures a Service. Numbers that are zero get their defaults.
type Config struct {
	// ElectionTimeout (default 1 s) determines the shortest time to live of a lease: 1.5 election timeouts,
	// rounded up to whole seconds.
	ElectionTimeout time.Duration
	// Timeout limits a keep-alive, or a range's request to register with a lease (default 7 s).
	Timeout time.Duration
	// RevokeRate is how many revocations of expired leases begin in a second (default 2,000): for each range,
	// or for the whole node while its CPUs are saturated. RevokeConcurrency is how many of them run on the node
	// at a time (default 64). Neither limits revocations by clients.
	RevokeRate        int
	RevokeConcurrency int
	// Breakers are the circuit breakers that the services of a node share.
	Breakers *breaker.Set
	// Memory limits the lists of keys and of leases.
	Memory *budget.Broker
	// CheckpointInterval is how long a lease runs without a renewal before its remaining TTL is persisted, and
	// between later checkpoints. 0: this node's leaders take none.
	CheckpointInterval time.Duration
	// Cover widens a span as far as permissions are uniform: a client with permission for the given span has it for all
	// of the result.
	Cover func(keys ids.Span) ids.Span
	// KeepsEnded reports whether all nodes can read the records of ended leases.
	KeepsEnded func(context.Context) bool
	// Expired is called when an expired lease was revoked at a revision. It is also called, with an error, if
	// that has not worked yet; another attempt is not reported. It must not block.
	Expired    func(id int64, at ids.Revision, err error)
	Logger     *zap.Logger
	Registerer prometheus.Registerer // nil: no metrics
}

// Records reaches the ranges that hold the records of leases, and the ranges that hold their keys. Its
// methods may be called concurrently.
type Records interface {
	// Locate returns the ranges that cover a span, in key order. Errors: no route, ctx's.
	Locate(ctx context.Context, span ids.Span) ([]*ids.Descriptor, error)
	// Step sends one step to the leader of the range that owns key, and fills reply. It repeats a step that
	// is proven to have had no effect, until ctx ends. If again is set, the step is idempotent: it is then
	// also repeated if its answer was lost.
	//
	// If the owner of key does not own everything that the step touches, the error is a *ids.WrongRangeError.
	// By then the cache of routes knows the new ranges, so the caller calls Locate again. If the outcome is
	// unknown and again is not set, the error is a *ids.AmbiguousError. Other errors are those of ids, gRPC
	// statuses, or ctx's if nothing was sent.
	Step(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message, again bool) error
	// Owner returns the range that owns a key as far as this node knows, or 0 if it does not know. It does
	// not block.
	Owner(key []byte) ids.RangeID
	// Forward has the leader of the range that owns key coordinate a request. If done is false, the request has
	// had no effect.
	Forward(ctx context.Context, key []byte, kind pontoonpb.RangeCall_Kind, req, reply proto.Message) (
		done bool, err error)
	// Pace returns the node's meter, which batches and expiry adapt to.
	Pace() *pace.Meter
}

// Revoker deletes the keys of leases.
type Revoker interface {
	// Revoke deletes every key in the spans that is attached to the lease, all at one revision, and removes
	// the lease's registrations there. It may be repeated. If deleted is 0, revision is a current one.
	Revoke(ctx context.Context, lease int64, incarnation uint64, spans []ids.Span) (
		revision ids.Revision, deleted int64, err error)
}

// Granted is a new lease.
type Granted struct {
	ID, TTL  int64 // TTL is in seconds
	Revision ids.Revision
	Owner    leaseowner.Owner
}

// Status is a lease as its record's range sees it.
type Status struct {
	Exists     bool
	GrantedTTL int64 // seconds
	// Remaining is the time until it expires; not below 0.
	Remaining time.Duration
	Keys      [][]byte // the attached etcd keys, sorted; set only on request
	Revision  ids.Revision
}
