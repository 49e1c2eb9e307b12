package api

import (
	"context"
	"errors"
	"io"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/api/throttle"
	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/peer/walltime"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/pontoon-kv/pontoon/watch"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// fakeCluster has the services of each node.
type fakeCluster struct {
	*clienttest.Cluster
	nodes map[ids.NodeID]*fakeNode
}

// fakeNode is everything that the node's services use.
type fakeNode struct {
	*clienttest.Node
	c         *fakeCluster
	services  *Services
	deps      Deps        // for the next call of open
	parts     []io.Closer // those of deps that newDeps has started
	alarms    []*pb.AlarmMember
	stuck     atomic.Bool // the process counts as stuck
	learner   bool
	collected []ids.Revision // floors of physical compactions
}

func newFakeCluster(t testing.TB, n int, splits ...string) *fakeCluster {
	c := &fakeCluster{Cluster: clienttest.New(t, n, splits...), nodes: map[ids.NodeID]*fakeNode{}}
	for id, n := range c.Nodes {
		c.nodes[id] = &fakeNode{Node: n, c: c}
		c.nodes[id].deps = c.nodes[id].newDeps(t)
		c.nodes[id].open(t, Config{})
	}
	return c
}

// bubble runs f on a cluster under virtual time. It returns only when every goroutine has ended.
func bubble(t *testing.T, nodes int, splits []string, f func(c *fakeCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, nodes, splits...)
		defer c.close()
		f(c)
	})
}

// newDeps returns the dependencies of a node without users, tenants, watchers and limits. Tests replace what they need.
func (n *fakeNode) newDeps(t testing.TB) Deps {
	leases := newLeases(t, n.Client)
	log := openAuditLog(audit.Config{Level: audit.Off, FS: vfs.NewMem(), Dir: "audit"})
	n.parts = []io.Closer{leases, log}
	adoptions := gate.New(gate.Deps{
		Fetch:         func(context.Context) (map[string][]byte, error) { return nil, nil },
		ReachesQuorum: func() bool { return true }, Save: func([]byte) {}, Changed: func() {},
	})
	adoptions.Update(nil, time.Now())
	memory := budget.New(0)
	return Deps{
		Ranges: n, Directory: fakeDirectory{n.c.Cluster}, Cluster: fakeBook{n}, Store: fakeStore{n.ID},
		Txner: clienttest.NoTxns{}, Leases: leases, Watch: noWatches{}, Backup: noBackup{}, Audit: log,
		Placement: newFakePlacement(n.c), Tokens: newFakePlacement(n.c), Records: fakeRecords{}, Splits: n,
		Auth:    &Auth{Store: guardtest.New(t).Node(), Tokens: guardtest.Tokens(t), Passwords: guardtest.Passwords()},
		Tenants: &tenancy.Node{Placement: noTenants{}, Floors: tenancy.NewFloors(noTenants{})},
		Memory:  memory, Adoptions: adoptions, Quotas: &quota.Table{}, Heat: &heat.Ring{},
		Throttle: throttle.New(throttle.Deps{
			Self: n.ID, Disk: diskio.New(), Memory: memory, Registerer: prometheus.NewRegistry(),
			Route: func([]byte) (*ids.Descriptor, ids.NodeID) { return nil, 0 },
		}),
		Wall: walltime.New(walltime.Config{
			Self: n.ID, Nodes: func() []ids.NodeID { return nil }, Wall: time.Now, Monotonic: clock.Machine{},
		}),
		Locks: fakeLocks{}, Process: fakeProcess{n.ID},
		CaughtUp: fixedCheck{},
	}
}

func newLeases(t testing.TB, client *router.Client) *lease.Service {
	leases, err := lease.New(lease.Config{
		KeepsEnded: func(context.Context) bool { return true },
		Breakers:   client.Breakers(),
		Cover:      func(ids.Span) ids.Span { return ids.UserSpace },
		Expired:    func(int64, ids.Revision, error) {},
	}, fakeLeases{}, fakeLeases{})
	if err != nil {
		t.Fatal(err)
	}
	return leases
}

// serving completes the configuration of a server whose node is healthy and ready.
func serving(cfg ServerConfig) ServerConfig {
	healthy := func() error { return nil }
	if cfg.Stuck == nil {
		cfg.Stuck = healthy
	}
	if cfg.Degraded == nil {
		cfg.Degraded = healthy
	}
	if cfg.Ready == nil {
		ready := make(chan struct{})
		close(ready)
		cfg.Ready = ready
	}
	return cfg
}

// open creates new services for the node.
func (n *fakeNode) open(t testing.TB, cfg Config) *Services {
	if n.services != nil {
		n.services.Close()
	}
	cfg.ClusterID, cfg.Node = 77, n.ID
	n.deps.Client = n.Client
	svc, err := New(cfg, n.deps)
	if err != nil {
		t.Fatal(err)
	}
	n.services = svc
	n.Handlers = map[router.CallKind]clienttest.Handler{router.CallNode: svc.HandleNode}
	return svc
}

func (c *fakeCluster) close() {
	for _, n := range c.nodes {
		n.services.Close()
		for _, part := range n.parts {
			part.Close()
		}
	}
	c.Close()
}

func put(key, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
}

func get(key string) *pb.RangeRequest { return &pb.RangeRequest{Key: []byte(key)} }

func (n *fakeNode) put(t testing.TB, key, value string) int64 {
	t.Helper()
	resp, err := n.services.KV().Put(context.Background(), put(key, value))
	if err != nil {
		t.Fatalf("put %s: %v", key, err)
	}
	return resp.Header.Revision
}

func (n *fakeNode) get(t testing.TB, req *pb.RangeRequest) *pb.RangeResponse {
	t.Helper()
	resp, err := n.services.KV().Range(context.Background(), req)
	if err != nil {
		t.Fatalf("range %v: %v", req, err)
	}
	return resp
}

func (n *fakeNode) Statuses() (all []rangegroup.Status) {
	for _, d := range n.Descriptors() {
		s, _ := n.Status(d.ID)
		all = append(all, s)
	}
	return all
}

func (n *fakeNode) Hash(context.Context, ids.RangeID, uint64) (uint64, ids.ReplicaID, error) {
	return 0, 0, errors.New("fake")
}

func (n *fakeNode) Quarantine(ids.RangeID, ids.ReplicaID) {}

func (n *fakeNode) ExpiredFloor() ids.Revision { return 0 }

func (n *fakeNode) Estimate(ids.Span, int) (int64, int64, error) { return 0, 0, errFake }

func (n *fakeNode) Room() (written uint64, left int64) { return 0, 1 << 40 }

func (n *fakeNode) CollectNow(_ context.Context, floor ids.Revision) error {
	n.collected = append(n.collected, floor)
	return nil
}

func (n *fakeNode) Usage(ids.RangeID, bool) (rangegroup.Usage, error) {
	return rangegroup.Usage{Bytes: 100, Keys: 5}, nil
}

func (n *fakeNode) ProposeSplit(context.Context, ids.RangeID) (*pontoonpb.SplitProposal, error) {
	return nil, errFake
}

// fakeBook is the node's view of the cluster.
type fakeBook struct{ n *fakeNode }

func (b fakeBook) Members(context.Context, bool) ([]Member, error) {
	return []Member{{
		ID: 1, Name: "one", PeerURLs: []string{"http://one:2", "http://one:3"}, ClientURLs: []string{"http://one"},
		Learner: b.n.learner,
	}}, nil
}

func (b fakeBook) Raft() RaftStatus { return RaftStatus{Leader: 1, Term: 6, Commit: 11, Applied: 11} }

func (b fakeBook) AddMember(_ context.Context, _ []string, learner bool) (Member, error) {
	return Member{ID: 9, Learner: learner}, nil
}

func (b fakeBook) PromoteMember(_ context.Context, id ids.NodeID) error {
	if id != 1 {
		return rpctypes.ErrGRPCMemberNotFound
	}
	return rpctypes.ErrGRPCMemberNotLearner
}

func (b fakeBook) MoveLeader(_ context.Context, to ids.NodeID) error {
	if to != 1 {
		return rpctypes.ErrGRPCBadLeaderTransferee
	}
	return nil
}

func (b fakeBook) Learner() bool { return b.n.learner }

func (b fakeBook) RemoveMember(context.Context, ids.NodeID) error { return nil }

func (b fakeBook) UpdateMember(_ context.Context, id ids.NodeID, _ []string) error {
	if id != 1 {
		return rpctypes.ErrGRPCMemberNotFound
	}
	return nil
}

func (b fakeBook) Alarms() []*pb.AlarmMember { return b.n.alarms }

func (b fakeBook) Current() ids.Revision { return b.n.Sequencer().Current() }

func (b fakeBook) Confirm(ctx context.Context) (current, floor ids.Revision, err error) {
	return b.n.Sequencer().Confirm(ctx)
}

func (b fakeBook) Compact(_ context.Context, at ids.Revision) error { return b.n.c.Compact(at) }

func (fakeBook) ReachesLeaders() error { return nil }

func (fakeBook) InService(context.Context) error { return nil }

func (fakeBook) Held(context.Context) (ids.Revision, error) { return 0, nil }

type fakeStore struct{ node ids.NodeID }

func (fakeStore) Size() (int64, int64)          { return 1000, 900 }
func (fakeStore) Compact(context.Context) error { return nil }
func (fakeStore) SizeLimit() int64              { return 0 }
func (fakeStore) SpanBytes(ids.Span) int64      { return 0 }

var errFake = status.Error(codes.Unimplemented, "fake: not implemented")

type fakeDirectory struct{ *clienttest.Cluster }

func (d fakeDirectory) Range(_ context.Context, id ids.RangeID) (*ids.Descriptor, error) {
	return d.Cluster.Range(id), nil
}

type fixedCheck struct{ err error }

func (c fixedCheck) Check(context.Context) error { return c.err }

// noWatches has no watchers, and accepts none.
type noWatches struct{}

func (noWatches) Server(func() *pb.ResponseHeader) pb.WatchServer {
	return pb.UnimplementedWatchServer{}
}
func (noWatches) Watching(int) ([]watch.Watching, int)   { return nil, 0 }
func (noWatches) Watchers(func(context.Context, []byte)) {}
func (noWatches) Stalled() (int, time.Duration)          { return 0, 0 }
func (noWatches) Released() float64                      { return 0 }
func (noWatches) Oldest() ids.Revision                   { return math.MaxInt64 }
func (noWatches) Late() time.Duration                    { return 0 }

// noBackup takes no snapshots and no hashes.
type noBackup struct{}

func (noBackup) Snapshot(context.Context, backup.Options, func(*backup.Snapshot) error) error {
	return errFake
}

func (noBackup) Contended() bool { return false }

func (noBackup) Hash(context.Context, ids.Revision) (backup.Hash, error) {
	return backup.Hash{}, errFake
}

// noTenants is the placement group of a cluster without tenants.
type noTenants struct{ tenancy.Placement }

func (noTenants) FloorsVersion() uint64 { return 0 }

func (noTenants) Plan(context.Context, *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	return &pontoonpb.PlanReply{}, nil
}
