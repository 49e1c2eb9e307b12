package sim

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"
)

var (
	tenantsFlag     = flag.Int("sim.tenants", 100, "tenants in TestPeerBytesOfManyTenants")
	tenantNodesFlag = flag.Int("sim.tenant-nodes", 10, "nodes in TestPeerBytesOfManyTenants")
)

// peerBytes counts the payloads of all Raft messages, calls and responses.
type peerBytes struct {
	node.PeerTransport
	total *atomic.Int64
}

func (p peerBytes) SendRaft(to ids.NodeID, msgs []*pontoonpb.RaftMessage) bool {
	for _, m := range msgs {
		p.total.Add(int64(proto.Size(m)))
	}
	return p.PeerTransport.SendRaft(to, msgs)
}

func (p peerBytes) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	p.total.Add(int64(len(payload)))
	p.PeerTransport.Go(ctx, to, m, payload, func(b []byte, err error) { p.total.Add(int64(len(b))); done(b, err) })
}

// TestPeerBytesOfManyTenants: the same writes cost about the same traffic, however many tenants watch their own keys.
func TestPeerBytesOfManyTenants(t *testing.T) {
	longtest.Skip(t)
	var few, many float64
	bubble(t, func(t *testing.T) { few = bytesPerWrite(t, *tenantNodesFlag, 10, *tenantsFlag) })
	bubble(t, func(t *testing.T) { many = bytesPerWrite(t, *tenantNodesFlag, *tenantsFlag, *tenantsFlag) })
	t.Logf("peer bytes per write on %d nodes: %.0f with 10 tenants, %.0f with %d", *tenantNodesFlag, few, many, *tenantsFlag)
	if many > 1.5*few {
		t.Errorf("%.2f times the traffic, want at most 1.5", many/few)
	}
}

// bytesPerWrite runs tenants that watch like an apiserver with two endpoints. Each writer puts 1 KiB per second.
func bytesPerWrite(t *testing.T, nodes, tenants, writers int) float64 {
	const resources, seconds = 60, 6
	prefix := func(tenant, resource int) string { return fmt.Sprintf("/t%06d/r%02d/", tenant*1e6/tenants, resource) }
	var splits [][]byte
	for i := 1; i < nodes; i++ {
		splits = append(splits, fmt.Appendf(nil, "/t%06d/", i*1e6/nodes))
	}
	var total, events atomic.Int64
	c := New(t, Options{Seed: 1, Nodes: nodes, Policy: node.LeadersSpread, Configure: func(_ int, cfg *node.Config) {
		connect := cfg.Transport
		cfg.InitialSplits, cfg.WatchProgressInterval = splits, 5*time.Second
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			inner, err := connect(p)
			return peerBytes{inner, &total}, err
		}
	}})
	rng, endpoints := rand.New(rand.NewPCG(1, 0)), make([][]int, tenants)
	var watching, writing sync.WaitGroup
	defer watching.Wait()
	for tenant := range tenants {
		endpoints[tenant] = rng.Perm(nodes)[:2]
		for i, n := range endpoints[tenant] {
			client := c.Client(n+1, nil)
			defer client.Close()
			for r := i; r < resources; r += 2 {
				watching.Go(func() {
					for resp := range client.Watch(context.Background(), prefix(tenant, r),
						clientv3.WithPrefix(), clientv3.WithRev(1), clientv3.WithPrevKV(), clientv3.WithProgressNotify()) {
						events.Add(int64(len(resp.Events)))
					}
				})
			}
		}
		time.Sleep(5 * time.Second / time.Duration(tenants))
	}
	time.Sleep(3 * time.Second)
	before := total.Load()
	for w := range writers {
		tenant, offset := w%tenants, time.Duration(rng.Int64N(int64(time.Second)))
		put := &pb.PutRequest{Key: fmt.Append(nil, prefix(tenant, rng.IntN(resources)), w), Value: make([]byte, 1024)}
		writing.Go(func() {
			time.Sleep(offset)
			for i := range seconds {
				if _, err := c.Node(endpoints[tenant][i%2]+1).KV().Put(context.Background(), put); err != nil {
					t.Errorf("put: %v", err)
				}
				time.Sleep(time.Second)
			}
		})
	}
	writing.Wait()
	if got := int(events.Load()); got != writers*seconds {
		t.Errorf("%d tenants got %d events, want %d", tenants, got, writers*seconds)
	}
	return float64(total.Load()-before) / float64(writers*seconds)
}
