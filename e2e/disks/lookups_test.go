package disks

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func txnOfGets(n int, k func() []byte) *pb.TxnRequest {
	req := &pb.TxnRequest{}
	for range n {
		get := &pb.RangeRequest{Key: k()}
		req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
	}
	return req
}

// keepReplicas leaves a new node empty. Nodes get the memory limit of the Helm chart.
func keepReplicas(_ int, cfg *node.Config) {
	cfg.MemoryLimit = 1536 << 20
	cfg.Balance.Paused = map[string]bool{
		balancer.Replicas: true, balancer.Hot: true, balancer.Leaders: true, balancer.MergeRanges: true, balancer.SplitRanges: true,
	}
}

// withAndWithoutReplicas runs f for a node that has all ranges, and for one that has none.
func (c *cluster) withAndWithoutReplicas(f func(where string, at int)) {
	c.Join()
	time.Sleep(3 * time.Second)
	f("local", c.follower())
	f("remote", c.Size())
}

// TestTargetGets sends all reads through one node. One disk serves them, since one node has all leaders.
func TestTargetGets(t *testing.T) {
	measured(t, setup{configure: keepReplicas}, func(c *cluster) {
		c.withAndWithoutReplicas(func(where string, at int) {
			kv := c.Node(at).KV()
			get := func(k func() []byte) op {
				return func(ctx context.Context) error { return errOf(kv.Range(ctx, &pb.RangeRequest{Key: k()})) }
			}
			txn := func(ctx context.Context) error { return errOf(kv.Txn(ctx, txnOfGets(100, c.anyKey))) }
			speed := diskmodel.Cloud()
			for _, speed.IOPS = range []float64{16_000, 3000} {
				speed.Bandwidth = max(diskmodel.Cloud().Bandwidth, speed.IOPS*16e3)
				for i := 1; i <= c.nodes; i++ {
					c.disk(i).SetSpeed(speed)
				}
				what := fmt.Sprintf("%s, %v IOPS", where, speed.IOPS)
				atLeast(c.t, what+": gets/s of 128 clients", c.succeed(c.closed(128, 0, 3000, get(c.anyKey))).rate(), 0.7*speed.IOPS)
				atLeast(c.t, what+": keys/s of one client's Txns", 100*c.succeed(c.closed(1, 0, 20, txn)).rate(), 0.7*speed.IOPS)
			}

			elections := c.elections()
			stopHot := c.offer(100, get(always(hotKey)))
			stopCold := c.offer(2*speed.IOPS, func(ctx context.Context) error {
				ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // the excess queues for as long as its client allows
				defer cancel()
				err := get(c.anyKey)(ctx)
				if err != nil && !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
					c.t.Errorf("a get failed instead of being rejected: %v", err)
				}
				return err
			})
			time.Sleep(overloadFor)
			hot, cold := c.succeed(stopHot()), stopCold()
			if c.t.Logf("%s, overload: %v", where, cold); !errors.Is(cold.err, rpctypes.ErrGRPCRequestTooManyRequests) {
				c.t.Errorf("excess gets were not rejected: %v", cold.err)
			}
			atLeast(c.t, "gets/s", cold.rate(), 0.8*speed.IOPS)
			atMost(c.t, "p99 of another range's gets", hot.p99(), 50*time.Millisecond)
			atMost(c.t, "elections", c.elections()-elections, 0)
		})
	})
}

// TestTargetReplay replays updates of 2% of the keys. A lookup takes a second read once its event has left the caches,
// so the 20,000 events of a million keys need about 24,500 reads, or 8.2 s of the disk. The limit leaves 10% on top.
func TestTargetReplay(t *testing.T) {
	measured(t, setup{configure: keepReplicas}, func(c *cluster) {
		events := c.keys / 50 / 10 * 10
		from, order := c.revision()+1, rand.Perm(c.keys)
		c.unlimited(func() {
			next := func(int) []byte { order = order[1:]; return key(order[0]) }
			c.succeed(c.closed(1, 0, events/10, c.txn(10, next)))
			time.Sleep(10 * time.Second)
		})
		c.withAndWithoutReplicas(func(where string, at int) {
			c.unlimited(func() { // empties the caches of the serving node
				kv := c.Node(at).KV()
				c.succeed(c.closed(1, 0, c.keys/5000, func(ctx context.Context) error { return errOf(kv.Txn(ctx, txnOfGets(100, c.anyKey))) }))
			})
			stop := c.bystanders(at, clientv3.WithPrevKV())
			var seen atomic.Int64
			began := time.Now()
			u := c.cost(func() {
				defer c.watch(at, func(ev *clientv3.Event) {
					if p := ev.PrevKv; p != nil && p.Version+1 == ev.Kv.Version && len(p.Value) == valueBytes {
						seen.Add(1)
					}
				}, clientv3.WithRev(from), clientv3.WithPrevKV())()
				c.awaitEvents(func() int { return int(seen.Load()) }, events)
			})
			atMost(c.t, where+": replay", time.Since(began), 9*time.Second*time.Duration(events)/20_000)
			atMost(c.t, "p99 of another watcher's events", stop().events.p99(), 50*time.Millisecond)
			c.t.Logf("%d events: lookups %v, scans %v", events, u.Under("(*Host).Previous"), u.Under("(*Host).Versions"))
		})
	})
}
