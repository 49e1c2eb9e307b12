package router

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/audit"
	"github.com/pontoon-kv/pontoon/internal/budget"
	"github.com/pontoon-kv/pontoon/internal/quota"
	"github.com/pontoon-kv/pontoon/lease"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/router/rangeclient/clienttest"
	"github.com/pontoon-kv/pontoon/watch"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// fakeCluster has a router on each node.
type fakeCluster struct {
	*clienttest.Cluster
	nodes map[ids.NodeID]*fakeNode
}

// fakeNode is everything that the node's router uses.
type fakeNode struct {
	*clienttest.Node
	c         *fakeCluster
	router    *Router
	placement PlacementAdmin
	leases    *lease.Service
	auth      *Auth
	watches   *watch.Hub
	log       *audit.Log
	memory    *budget.Broker
	quotas    *quota.Table
	alarms    []*pb.AlarmMember
	stuck     atomic.Bool // the process counts as stuck
	learner   bool
	collected []ids.Revision // floors of physical compactions
}

func newFakeCluster(t testing.TB, n int, splits ...string) *fakeCluster {
	c := &fakeCluster{Cluster: clienttest.New(t, n, splits...), nodes: map[ids.NodeID]*fakeNode{}}
	for id, n := range c.Nodes {
		c.nodes[id] = &fakeNode{Node: n, c: c}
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

// open makes a new router for the node.
func (n *fakeNode) open(t testing.TB, cfg Config) *Router {
	if n.router != nil {
		n.router.Close()
	}
	cfg.ClusterID, cfg.Node = 77, n.ID
	rt, err := New(cfg, Deps{
		Client: n.Client, Ranges: n, Directory: n.c, Cluster: fakeBook{n}, Store: fakeStore{},
		Leases: n.leases, Placement: n.placement, Auth: n.auth, Watch: n.watches,
		Audit: n.log, Memory: n.memory, Quotas: n.quotas,
	})
	if err != nil {
		t.Fatal(err)
	}
	n.router = rt
	n.Handlers = map[rangeclient.CallKind]clienttest.Handler{rangeclient.CallNode: rt.HandleNode}
	return rt
}

func (c *fakeCluster) close() {
	for _, n := range c.nodes {
		n.router.Close()
	}
	c.Close()
}

func put(key, value string) *pb.PutRequest {
	return &pb.PutRequest{Key: []byte(key), Value: []byte(value)}
}

func get(key string) *pb.RangeRequest { return &pb.RangeRequest{Key: []byte(key)} }

func (n *fakeNode) put(t testing.TB, key, value string) int64 {
	t.Helper()
	resp, err := n.router.KV().Put(context.Background(), put(key, value))
	if err != nil {
		t.Fatalf("put %s: %v", key, err)
	}
	return resp.Header.Revision
}

func (n *fakeNode) get(t testing.TB, req *pb.RangeRequest) *pb.RangeResponse {
	t.Helper()
	resp, err := n.router.KV().Range(context.Background(), req)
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

func (n *fakeNode) CollectNow(_ context.Context, floor ids.Revision) error {
	n.collected = append(n.collected, floor)
	return nil
}

func (n *fakeNode) Usage(ids.RangeID, bool) (rangegroup.Usage, error) {
	return rangegroup.Usage{Bytes: 100, Keys: 5}, nil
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

type fakeStore struct{}

func (fakeStore) Size() (int64, int64)          { return 1000, 900 }
func (fakeStore) Compact(context.Context) error { return nil }
