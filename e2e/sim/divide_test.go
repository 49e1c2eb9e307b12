package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestSaturatedRangeIsDivided: a range stays whole while its Txns would cross any boundary, and is divided when the
// load turns to single keys. So is the piece that the load then moves to.
func TestSaturatedRangeIsDivided(t *testing.T) {
	threshold.Set("balancer.batchMin", 0)
	t.Cleanup(threshold.Reset)
	bubble(t, func(t *testing.T) {
		const nodes = 4
		var saturated atomic.Int64
		c := New(t, Options{Nodes: nodes, Splits: -1, Policy: node.LeadersSpread, Configure: func(i int, cfg *node.Config) {
			cfg.CPUs = func() (used, cpus float64) {
				if saturated.Load() == int64(i) {
					return 0.009, 0.01
				}
				return 0.005, 0.01
			}
		}})
		rng := rand.New(rand.NewPCG(c.Seed(), 0))
		// load sends Txns of some keys for a second, and returns the leaders of the ranges that start within the prefix.
		load := func(prefix string, keys int) map[int]bool {
			for range 40 {
				txn := &pb.TxnRequest{}
				for range keys {
					put := &pb.PutRequest{Key: fmt.Appendf(nil, "%s%016x", prefix, rng.Uint64())}
					txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
				}
				c.must(errorOf(c.Node(1+rng.IntN(nodes)).KV().Txn(t.Context(), txn)))
				time.Sleep(20 * time.Millisecond)
			}
			leaders := map[int]bool{}
			c.must(c.eachRange(1, func(d *ids.Descriptor) error {
				if start := ids.UserKey([]byte(prefix)); d.Span.Contains(start) {
					saturated.Store(int64(c.Leader(d.ID)))
				} else if strings.HasPrefix(string(d.Span.Start), string(start)) {
					leaders[c.Leader(d.ID)] = true
				}
				return nil
			}))
			return leaders
		}
		time.Sleep(10 * time.Second)
		for range 20 {
			if len(load("a/", 2)) > 0 {
				t.Fatal("the range was split, although half of its Txns would cross")
			}
		}
		for _, prefix := range []string{"a/", "b/"} {
			c.Eventually(2*time.Minute, "a division of "+prefix, func() error {
				if leaders := load(prefix, 1); len(leaders) < 2 {
					return fmt.Errorf("the new ranges are led by %v", leaders)
				}
				return nil
			})
		}
	})
}

// TestSplitWaitsForSlowBatch: the timeout for locks does not apply to a batch in flight.
func TestSplitWaitsForSlowBatch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 1, Splits: -1})
		c.put(1, "a")
		ctx, stop := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		defer writers.Wait()
		defer stop()
		c.SlowDisk(1, 400*time.Millisecond)
		for range 4 {
			writers.Go(func() {
				for ctx.Err() == nil {
					_, _ = c.Node(1).KV().Put(ctx, &pb.PutRequest{Key: []byte("a")}) // only load
				}
			})
			time.Sleep(150 * time.Millisecond)
		}
		c.must(c.Split(1, "m"))
	})
}
