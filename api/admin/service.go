package admin

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/api/guard"
	"github.com/pontoon-kv/pontoon/api/usage"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/sys/cpu"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// Service is the Admin service of one node, except for SnapshotSave.
type Service struct {
	pontoonpb.UnimplementedAdminServer
	deps   Deps
	local  localReplicas
	finder rangeFinder
	tables chan struct{} // semaphore for the Heat requests in progress

	started    time.Time
	cpuAtStart time.Duration
}

// New makes the service.
func New(deps Deps) *Service {
	return &Service{
		deps: deps, tables: make(chan struct{}, 1), started: time.Now(), cpuAtStart: cpu.Time(),
		local:  localReplicas{node: deps.Node, replicas: deps.Replicas},
		finder: rangeFinder{dir: deps.Directory, cache: deps.Client},
	}
}

// Deps are the parts of the node that the service uses.
type Deps struct {
	Node      ids.NodeID
	Timeout   time.Duration // of one client request
	Tasks     *tasks.Group  // answers status queries
	Logger    *zap.Logger
	Client    *router.Client
	Directory Directory
	Replicas  Replicas
	Cluster   Cluster
	Guard     *guard.Guard
	Usage     *usage.Meter
	Quotas    *quota.Table

	Placement PlacementAdmin
	Tokens    gate.TokenStore
	Records   Records
	Tenants   *tenancy.Node
	Watch     Watchers
	Audit     *audit.Log
	Memory    *budget.Broker
	Heat      *heat.Ring
	Wall      *walltime.Clock
	Locks     Locks
	Process   Process
	Splits    Splits

	// RevisionAt is that of api.Store.
	RevisionAt func(time.Time) (ids.Revision, time.Time)
	// Header makes the header of a response.
	Header func() *pb.ResponseHeader
	// ClusterError returns the client's error for an error of Cluster or Directory.
	ClusterError func(context.Context, error) error
	// FullNodes returns the nodes with a NOSPACE alarm.
	FullNodes func() []ids.NodeID
	// Clients returns the clients with unsent responses, those with most bytes first.
	Clients func() []*pontoonpb.MemoryClient
	// Admit reserves memory for a read. Unless it fails, done must be called.
	Admit func(ctx context.Context, bytes int64) (done func(), err error)
	// PieceBytes is the size of the pieces in which Keys reads.
	PieceBytes int
}

// Replicas are the replicas on this node. *rangegroup.Host documents the methods.
type Replicas interface {
	Status(r ids.RangeID) (rangegroup.Status, bool)
	Statuses() []rangegroup.Status
	Usage(r ids.RangeID, countKeys bool) (rangegroup.Usage, error)
	Estimate(span ids.Span, versions int) (keys, bytes int64, err error)
	Hash(ctx context.Context, r ids.RangeID, index uint64) (sum uint64, replica ids.ReplicaID, err error)
	Quarantine(r ids.RangeID, replica ids.ReplicaID)
	CollectNow(ctx context.Context, floor ids.Revision) error
	ExpiredFloor() ids.Revision
	Room() (written uint64, left int64)
}

// Directory lists the ranges of the cluster.
type Directory interface {
	router.Directory
	// Range returns the range with an ID, or nil if there is none.
	Range(ctx context.Context, id ids.RangeID) (*ids.Descriptor, error)
}

// Watchers lists the watchers of this node's clients. *watch.Hub documents the methods.
type Watchers interface {
	Watching(most int) (rows []watch.Watching, total int)
	Oldest() ids.Revision
}

// Cluster is the part of api.Cluster that the service uses.
type Cluster interface {
	Members(ctx context.Context, linearizable bool) ([]Member, error)
	Raft() RaftStatus
	Confirm(ctx context.Context) (current, floor ids.Revision, err error)
	Alarms() []*pb.AlarmMember
	// Held returns the least revision that is held for a backup or snapshot; 0: none is.
	Held(ctx context.Context) (ids.Revision, error)
}

// Member is a node of the cluster.
type Member struct {
	ID         ids.NodeID
	Name       string
	PeerURLs   []string
	ClientURLs []string
	Learner    bool // it has data, but no vote
}

// RaftStatus describes the placement group, as this node knows it.
type RaftStatus struct {
	Leader          ids.NodeID // 0: unknown
	Term            uint64
	Commit, Applied uint64
}

// PlacementAdmin is the part of api.PlacementAdmin that the service uses. *placement.Client has most of the methods.
type PlacementAdmin interface {
	Overviews
	// Plan asks the placement leader which steps it would take. Every reply also has the nodes, the jobs and
	// the steps in progress.
	Plan(ctx context.Context, q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error)
	// ChangeNodeStates fails with codes.Aborted unless the nodes still have the states that the caller has seen.
	ChangeNodeStates(ctx context.Context, set *pontoonpb.SetNodeState, seen []*pontoonpb.NodeStanding) error
	SetLabels(ctx context.Context, node ids.NodeID, labels map[string]string) error
	// PutJob records a job, which placement then executes. Kind "move" has Range, From and To.
	PutJob(ctx context.Context, j *pontoonpb.JobRecord) (id uint64, err error)
	EndJob(ctx context.Context, id uint64) error
	// StaleSettings may be stale. CurrentSettings is a linearizable read.
	StaleSettings(ctx context.Context) (map[string][]byte, error)
	CurrentSettings(ctx context.Context) (map[string][]byte, error)
	PutSetting(ctx context.Context, name string, value []byte) error
	FinishUpgrade(ctx context.Context) error
	// AllocateRanges reserves n range ids and returns the first. No other caller gets these ids.
	AllocateRanges(ctx context.Context, n int) (first ids.RangeID, err error)
	// Merge makes the range that holds an addressed key absorb its right neighbour.
	Merge(ctx context.Context, key []byte) (*pontoonpb.ChangeReply, error)
}
