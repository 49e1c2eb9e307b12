package api

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/admin"
	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/throttle"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// Ranges are the replicas on this node. *rangegroup.Host implements it and documents the contract of each
// method.
type Ranges interface {
	router.Ranges
	admin.Replicas
}

// Cluster is what the services need to know about the cluster as a whole. The methods without a context
// answer from memory.
type Cluster interface {
	// Members lists the nodes of the cluster. If linearizable is set, the list is not older than the call.
	Members(ctx context.Context, linearizable bool) ([]Member, error)
	// AddMember registers a node that will join, as a learner if that is wanted. Errors: etcd's.
	AddMember(ctx context.Context, peerURLs []string, learner bool) (Member, error)
	// PromoteMember gives a learner a vote. Errors: etcd's.
	PromoteMember(ctx context.Context, id ids.NodeID) error
	// RemoveMember returns when a node is no longer a member and may be stopped. Errors: etcd's, and errors
	// that say why the node cannot be removed.
	RemoveMember(ctx context.Context, id ids.NodeID) error
	// UpdateMember gives a member other peer URLs. Errors: etcd's.
	UpdateMember(ctx context.Context, id ids.NodeID, peerURLs []string) error
	// MoveLeader hands the leadership of the placement group from this node to another one. Errors: etcd's.
	MoveLeader(ctx context.Context, to ids.NodeID) error
	// Learner reports whether this node is a learner, as far as it knows.
	Learner() bool
	// Raft returns the status of the placement group as this node knows it.
	Raft() RaftStatus
	// Current returns the greatest revision that this node has seen the sequencer confirm.
	Current() ids.Revision
	// Confirm makes an exchange that begins after the call. It returns the current revision and the
	// compaction floor.
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	// Compact raises the logical compaction floor. Errors: etcd's (ErrGRPCCompacted, ErrGRPCFutureRev), ids'
	// typed ones.
	Compact(ctx context.Context, at ids.Revision) error
	// Alarms lists the active alarms.
	Alarms() []*pb.AlarmMember
	// ReachesLeaders fails while the node is cut off from range leaders.
	ReachesLeaders() error
	// InService fails while the node should get no new clients.
	InService(ctx context.Context) error
	// Held returns the lowest revision that a backup or snapshot still needs, or 0 if there is none.
	Held(ctx context.Context) (ids.Revision, error)
}

// Member is one node as etcd's Cluster service shows it.
type Member = admin.Member

// RaftStatus is what etcd's status reports about its one Raft group. Here it describes the placement group.
type RaftStatus = admin.RaftStatus

// Store is the node's storage engine, as operators see it.
type Store interface {
	// Size returns the size of the data, and how much of it Compact would leave.
	Size() (total, inUse int64)
	// SizeLimit returns the size at which the node rejects new data.
	SizeLimit() int64
	// SpanBytes estimates the size of a span on disk; 0: unknown.
	SpanBytes(ids.Span) int64
	// RevisionAt returns the last revision that the node has recorded at or before a time, and when it did; 0: none.
	RevisionAt(time.Time) (ids.Revision, time.Time)
	// Compact releases the disk space that can be released, and returns when that is done (etcd's
	// Defragment).
	Compact(ctx context.Context) error
}

// PlacementAdmin sends operators' commands to the placement leader, and reads its records. Its errors are
// gRPC statuses, ids' typed errors, or the context's.
type PlacementAdmin interface {
	admin.PlacementAdmin
	// Recovery returns the service that recovers ranges without a quorum.
	Recovery() pontoonpb.RecoveryServer
}

// Watches serves the watchers of this node's clients. *watch.Hub implements it and documents the methods.
type Watches interface {
	admin.Watchers
	Server(header func() *pb.ResponseHeader) pb.WatchServer
	Watchers(fn func(ctx context.Context, key []byte))
	Stalled() (watchers int, longest time.Duration)
	Released() float64
	Late() time.Duration
}

// Checker checks one condition.
type Checker interface{ Check(context.Context) error }

// Auth has what the services need of users and roles.
type Auth struct {
	Store     AuthStore
	Tokens    *auth.Tokens
	Passwords *auth.Passwords
}

// AuthStore has this node's copy of the users and roles, and changes them for the whole cluster.
type AuthStore interface {
	guard.Store
	// Change returns when the change holds at every node. The response is the method's, without a header.
	// Errors: etcd's, ids' typed ones.
	Change(ctx context.Context, c *pontoonpb.AuthCommand) (response []byte, err error)
}

// Config configures Services.
type Config struct {
	ClusterID uint64
	Node      ids.NodeID
	Limits    eval.Limits // zero: etcd's
	// CertAuth names clients without a token by their certificates (--client-cert-auth), and CertIdentity says how.
	CertAuth     bool
	CertIdentity auth.CertIdentity
	// ElectionTimeout (default 1 s) scales the timeouts. A client request may take 5 s and two election
	// timeouts.
	ElectionTimeout time.Duration
	// SlowRequest is the duration from which on a request is logged, with the time of each phase (default 300
	// ms).
	SlowRequest time.Duration
	// FirstReadBytes is how much a read may have in memory before it has to be admitted as a list (default
	// 128 KiB).
	FirstReadBytes int
	Logger         *zap.Logger
	Registerer     prometheus.Registerer // nil: no metrics
}

// Deps are the parts of the node that Services uses. All are required.
type Deps struct {
	// Client sends the requests to their ranges. Services does not close it.
	Client    *router.Client
	Ranges    Ranges
	Directory Directory
	Cluster   Cluster
	Store     Store
	Txner     router.Txner
	Leases    *lease.Service
	Watch     Watches
	Backup    Backup
	Audit     *audit.Log
	Placement PlacementAdmin
	Auth      *Auth
	Memory    *budget.Broker
	Adoptions *gate.Gate
	Tokens    gate.TokenStore
	Records   admin.Records
	Quotas    *quota.Table
	Tenants   *tenancy.Node
	Retention setting.RetentionPolicy // by the node's flags
	Splits    admin.Splits
	Throttle  *throttle.Gate
	Heat      *heat.Ring
	Wall      *walltime.Clock
	Locks     Locks
	Process   Process

	// CaughtUp fails until the node is first ready after its start.
	CaughtUp Checker
}
