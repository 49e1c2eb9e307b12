package router_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

const diskLatency = 10 * time.Millisecond

// coldReplicas wait for the disk in every read.
type coldReplicas struct {
	*clienttest.Node
	io *diskio.Disk
}

func (r coldReplicas) ReadTogether(_ []rangegroup.LogPosition, f func(rangegroup.Reader)) { f(r) }

func (r coldReplicas) Read(ctx context.Context, id ids.RangeID, s ids.Span, at ids.Revision, q eval.Query) (eval.Part, error) {
	time.Sleep(diskLatency)
	r.io.ObserveRead(diskLatency)
	return r.Node.Read(ctx, id, s, at, q)
}

// runCold runs f on five nodes. Node 1 leads both ranges, which are split at "20", and node 5 has no replica.
func runCold(t *testing.T, f func(c *clienttest.Cluster)) {
	clienttest.Run(t, 5, []string{"20"}, func(c *clienttest.Cluster) {
		ranges := c.Ranges()
		ranges[1].Replicas = ranges[0].Replicas
		c.Lead(ranges[1].ID, 1)
		for _, n := range c.Nodes {
			disk := diskread.Gate{IO: diskio.New(), Pool: &diskread.Pool{}}
			defer disk.Close()
			client, err := router.New(router.Config{Node: n.ID, Caller: clienttest.Anonymous}, router.Deps{
				Ranges: coldReplicas{n, disk.IO}, Sender: n, Directory: c, Sequencer: n.Sequencer(), Memory: n.Memory, Disk: disk,
			})
			if err != nil {
				t.Fatal(err)
			}
			_ = n.Client.Close()
			n.Client = client
			client.Learn(ranges...)
		}
		f(c)
	})
}

func TestColdReadsOverlap(t *testing.T) {
	for _, id := range []ids.NodeID{1, 5} {
		runCold(t, func(c *clienttest.Cluster) {
			n, txn := c.Nodes[id], &pb.TxnRequest{}
			c.Nodes[1].OnConfirm = func() (<-chan struct{}, error) { return clienttest.Soon(time.Millisecond), nil } // fills batches
			var wg sync.WaitGroup
			began := time.Now()
			for i := range 32 {
				req := &pb.RangeRequest{Key: fmt.Appendf(nil, "%02d", i)}
				txn.Success = append(txn.Success, opGet(req))
				wg.Go(func() { n.Get(t, req) })
			}
			if wg.Wait(); time.Since(began) > 5*diskLatency {
				t.Errorf("node %d: 32 gets took %v", id, time.Since(began))
			}
			began = time.Now()
			if _, err := n.Txn(context.Background(), txn); err != nil || time.Since(began) > 3*diskLatency {
				t.Errorf("node %d: a Txn of 32 gets took %v: %v", id, time.Since(began), err)
			}
		})
	}
}

// A range with a long backlog rejects reads at once, and delays no other range.
func TestColdOverload(t *testing.T) {
	runCold(t, func(c *clienttest.Cluster) {
		disk, ctx := c.Nodes[1].Client.Disk(), context.Background()
		disk.IO.ObserveRead(time.Second)
		disk.Go(diskread.Flow{Range: ids.FirstUserRange, Class: diskread.Gets}, 10_000, func(int) { time.Sleep(diskLatency) }, nil)
		time.Sleep(time.Second)
		for _, id := range []ids.NodeID{1, 5} {
			for key, want := range map[string]error{"10": rpctypes.ErrGRPCRequestTooManyRequests, "30": nil} {
				n, req, began := c.Nodes[id], &pb.RangeRequest{Key: []byte(key)}, time.Now()
				var errs [3]error
				_, errs[0] = n.Client.Read(ctx, req)
				_, errs[1] = n.Client.Read(ctx, &pb.RangeRequest{Key: req.Key, Serializable: true})
				_, errs[2] = n.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{opGet(req)}})
				for i, err := range errs {
					if !errors.Is(err, want) || time.Since(began) > 6*diskLatency {
						t.Errorf("node %d, key %s, read %d: %v after %v, want %v", id, key, i, err, time.Since(began), want)
					}
				}
			}
		}
	})
}

// Prefetching does not change the result of a Txn, even if only some keys fit.
//
//longtest:search
func TestColdTxns(t *testing.T) {
	seed := longtest.FirstSeed()
	rng := rand.New(rand.NewPCG(seed, 1))
	threshold.Set("router.roundBytes", 200)
	threshold.Set("router.localPageBytes", 200)
	t.Cleanup(threshold.Reset)
	runCold(t, func(c *clienttest.Cluster) {
		c.Load(rng, 200)
		for range 300 {
			req := randomReadOnly(rng, int64(c.Current()), 2)
			want := c.Do(proto.Clone(req))
			got, err := c.Nodes[1].Txn(context.Background(), req)
			if !errors.Is(err, want.Err) || err == nil && !proto.Equal(plain(got), plain(want.Response.(*pb.TxnResponse))) {
				t.Fatalf("seed %d: %v\ngot  %v, %v\nwant %v, %v", seed, req, got, err, want.Response, want.Err)
			}
		}
	})
}
