package agent

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"
)

// Config configures an agent.
type Config struct {
	Node ids.NodeID
	// ElectionTimeout is that of the ranges. A leader that does not get its leadership off this node within
	// it keeps it.
	ElectionTimeout time.Duration
	// QuotaBytes is how much data the node may have. 0 means that only its disk limits it.
	QuotaBytes int64
	// Version is that of the node's program, and Features are those of its release. Operators see them.
	Version  string
	Features []string
	// Balance has the values of settings that the operator has not set.
	Balance balancer.Settings
	Logger  *zap.Logger
}

// Deps are what an agent works with.
type Deps struct {
	Engine    *storage.Engine  // has the data of Ranges
	Ranges    *rangegroup.Host // the replicas on this node
	Placement *placement.Client
	Client    RangeClient
	Peers     Peers
	Transport transport.Transport
	// CheckRange compares the replicas of a range. slowly leaves most of the time to other work.
	CheckRange func(ctx context.Context, id ids.RangeID, slowly bool) (*pontoonpb.RangeCheckResponse, error)
	// CorruptAlarms returns the alarms for damaged replicas that the cluster's settings contain.
	CorruptAlarms func(settings map[string][]byte) []*pb.AlarmMember
	// Adoptions gets the spans that are closed to writers.
	Adoptions *gate.Gate
	// Quotas gets what placement says of quotas. CountWatchers counts this node's watchers for them.
	Quotas        *quota.Table
	CountWatchers func()
	// Rates returns how much the clients of this node do, and Sending the copies that it sends.
	Rates   func() *pontoonpb.Rates
	Sending func() []multiraft.Sending
	// SampledWrites returns a sample of its clients' writes since the last call.
	SampledWrites func() []crossing.Sample
	// SetSnapshotRate overrides the bytes per second at which this node sends copies. 0 restores its own limit.
	SetSnapshotRate func(bytesPerSecond int64)
	// CPUs returns how many CPUs this process has used since the last call, and how many it may use. Only the
	// reports call it.
	CPUs func() (used, cpus float64)
	// Links returns the state of the links to other nodes, and SyncLatency that of the Raft log.
	Links       func() []*pontoonpb.LinkReport
	SyncLatency func() time.Duration
	// QueueWait returns how long Raft groups have waited for a worker since the last call, and MachineBusy the
	// share of the machine's CPU time that was not idle. MachineBusy is nil if the node does not measure its own CPUs.
	QueueWait   func() time.Duration
	MachineBusy func() float64
	// Failed returns the stopped and the missing replicas of this node.
	Failed func() []*pontoonpb.FailedReplica
	// Problems returns what the node has found wrong itself.
	Problems func() []*pontoonpb.NodeProblem
}

// RangeClient sends requests to the leaders of ranges, wherever they are. Keys are addressed keys.
type RangeClient interface {
	// RangeOf returns the range that holds a key, as far as this node knows.
	RangeOf(ctx context.Context, key []byte) (*ids.Descriptor, error)
	// LedRange returns the range that holds a key, as its leader knows it.
	LedRange(ctx context.Context, key []byte) (*ids.Descriptor, error)
	// RangeBefore returns the range that holds the keys right before a key.
	RangeBefore(ctx context.Context, key []byte) (*ids.Descriptor, error)
	// ChangeRange sends a request to the leader of the range that holds a key.
	ChangeRange(ctx context.Context, key []byte, req proto.Message) (*pontoonpb.ChangeReply, error)
	// Learn tells which ranges there are now.
	Learn(ds ...*ids.Descriptor)
	// Avoid routes requests around the nodes whose leaders were evicted.
	Avoid(nodes []ids.NodeID)
}

// Peers is what this node knows of the others.
type Peers interface {
	// Alive reports whether a node answers this one.
	Alive(n ids.NodeID) bool
	// MayLead reports whether a node should lead ranges.
	MayLead(n ids.NodeID) bool
	// MissesSequencer reports whether a node says that it does not reach the sequencer.
	MissesSequencer(n ids.NodeID) bool
	// CutOff reports whether this node alone does not reach the sequencer. It also returns a node that does.
	CutOff() (better ids.NodeID, ok bool)
}
