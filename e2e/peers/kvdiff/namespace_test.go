package kvdiff

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/peers/embedded"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

var (
	namespaceSeedsFlag = flag.Int("kvdiff.namespace.seeds", 2, "how many runs through a namespace, each with the next seed")
	namespaceOpsFlag   = flag.Int("kvdiff.namespace.ops", 600, "number of requests in each")
)

// The tenant's namespace ends in 0xff, and its neighbors' are adjacent to it.
const tenantPrefix, leftPrefix, rightPrefix = "a\xff", "a\xfe", "b"

// TestNamespaceAsEtcd is TestSameAsEtcd and TestWatchesAsEtcd between a namespace and a whole etcd.
//
//longtest:search -kvdiff.nodes=5 -kvdiff.namespace.ops=4000
func TestNamespaceAsEtcd(t *testing.T) {
	t.Parallel()
	first := cmp.Or(*seedFlag, longtest.NextSeed(t))
	for k := range runs(*namespaceSeedsFlag) {
		seed := first + uint64(k)
		t.Run(fmt.Sprintf("keys/seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			newRun(t, seed).startTenant().do(*namespaceOpsFlag)
		})
		t.Run(fmt.Sprintf("watches/seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			w := &watchRun{run: newRun(t, seed).startTenant(), strict: seed%2 == 0}
			w.do(*namespaceOpsFlag / 2)
		})
	}
}

// tenant sends the requests of a run as a user with a namespace.
type tenant struct {
	etcd        *embedded.Client
	nodes, root []*embedded.Client // by node
	neighbors   map[string]string  // the expected keys outside the namespace
}

func dialAs(t *testing.T, addr, token string) *embedded.Client {
	return embedded.Dial(t, addr, grpc.WithPerRPCCredentials(logged{rpctypes.TokenFieldNameGRPC: token}))
}

// startTenant is start for a run through a namespace.
func (r *run) startTenant() *run {
	o := r.options
	o.listen, o.splits, o.configure = true, nil, func(c *node.Config) { c.AuthTokenTTL = 24 * 3600 }
	for _, key := range r.splits {
		o.splits = append(o.splits, append([]byte(tenantPrefix), key...))
	}
	nodes := startNodes(r.t, o)
	addr := nodes[0].ClientAddr()
	tokens := embedded.Dial(r.t, addr).AddTenants(r.t, map[string]string{"tenant": tenantPrefix, "left": leftPrefix, "right": rightPrefix})
	x := &tenant{etcd: embedded.Dial(r.t, r.etcd.Clients[0].Addr().String()), neighbors: map[string]string{}}
	for _, n := range nodes {
		r.nodes = append(r.nodes, servicesOf(n))
		x.nodes, x.root = append(x.nodes, dialAs(r.t, n.ClientAddr(), tokens["tenant"])), append(x.root, dialAs(r.t, n.ClientAddr(), tokens["root"]))
	}
	// The run keeps using this ID, and expects that there is no such lease.
	if _, err := dialAs(r.t, addr, tokens["right"]).Do(r.t.Context(), &pb.LeaseGrantRequest{ID: unknownLease, TTL: weeks}); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		for key, value := range x.neighbors {
			resp, err := pb.NewKVClient(x.root[0]).Range(context.Background(), &pb.RangeRequest{Key: []byte(key)})
			if len(resp.GetKvs()) != 1 || string(resp.Kvs[0].Value) != value {
				r.t.Errorf("the neighbor's key %q has changed: %v, %v", key, resp, err)
			}
		}
	})
	r.tenant = x
	r.previous = nil // alignRevisions needs an etcd in this process
	// The revisions before the tenant's start count as compacted, so both sides begin with a compaction.
	r.step(0, &pb.CompactionRequest{Revision: alignRevisions(r.t, r.etcd.Etcd, x.root[0])})
	return r
}

// alignRevisions brings etcd to the revision of the cluster, which has skipped some for its tenants. It writes the empty
// key on both sides, which no client sees.
func alignRevisions(t *testing.T, etcd *embed.Etcd, root *embedded.Client) int64 {
	resp, err := pb.NewKVClient(root).Put(t.Context(), &pb.PutRequest{Key: []byte(tenantPrefix)})
	if err != nil {
		t.Fatal(err)
	}
	for kv := etcd.Server.KV(); kv.Rev() < resp.Header.Revision; {
		kv.Put([]byte{}, nil, 0)
	}
	return resp.Header.Revision
}

// ask is run.ask for a tenant.
func (x *tenant) ask(ctx context.Context, c *call, req proto.Message, side int) (proto.Message, error) {
	if side == etcdSide {
		return x.etcd.Do(ctx, req)
	}
	if put, ok := req.(*pb.PutRequest); ok && c.n%2 == 0 && c.etcd.err == nil && !put.PrevKv {
		return x.putWithNeighbors(ctx, c, put)
	}
	return x.nodes[c.node].Do(ctx, req)
}

// putWithNeighbors has root make the tenant's put, and write keys around the namespace in the same revision. That leaves no
// revision gaps, so every field can still be compared.
func (x *tenant) putWithNeighbors(ctx context.Context, c *call, req *pb.PutRequest) (proto.Message, error) {
	own := proto.CloneOf(req)
	own.Key = append([]byte(tenantPrefix), req.Key...)
	puts := []proto.Message{own}
	for _, key := range []string{leftPrefix + string(req.Key), tenantPrefix, rightPrefix, rightPrefix + string(req.Key)} {
		x.neighbors[key] = fmt.Sprint("neighbor ", c.n)
		puts = append(puts, &pb.PutRequest{Key: []byte(key), Value: []byte(x.neighbors[key]), Lease: unknownLease})
	}
	resp, err := x.root[c.node].Do(ctx, txnOf(puts...))
	if err != nil {
		return nil, err
	}
	return &pb.PutResponse{Header: resp.(*pb.TxnResponse).Header}, nil
}

// TestNamespaceRecipes is TestLockAndElection through a namespace.
func TestNamespaceRecipes(t *testing.T) {
	t.Parallel()
	addr := startNodes(t, clusterOptions{nodes: 1, splits: [][]byte{[]byte(tenantPrefix + "lock/2")}, maxTxnOps: 128, listen: true})[0].ClientAddr()
	etcd := embedded.Start(t, 128)
	p := &parties{t: t, users: true}
	for _, side := range [][2]string{{etcd.Clients[0].Addr().String(), ""}, {addr, tenantPrefix}} {
		tokens := embedded.Dial(t, side[0]).AddTenants(t, map[string]string{"tenant": side[1]})
		p.all = append(p.all, newParty(dialAs(t, side[0], tokens["tenant"]).ClientConn))
		if side[0] == addr {
			alignRevisions(t, etcd.Etcd, dialAs(t, addr, tokens["root"]))
		}
	}
	p.locks()
	p.elections()
}

// TestNamespaceOpenDelete: etcd lets a Txn put a key that its open-ended delete covers, though not if the delete has an end.
func TestNamespaceOpenDelete(t *testing.T) {
	t.Parallel()
	r := newRun(t, 1).startTenant()
	for i, end := range []string{"\x00", "z"} {
		r.step(i, txnOf(&pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte(end)}, &pb.PutRequest{Key: []byte("b")}))
	}
}
