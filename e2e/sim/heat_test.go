package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/observe/heat"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestHeat: 80 % of the writes are for one prefix, while its range is split, merged and moved, and while
// nodes restart. Afterwards each node says that the prefix has 80 % of the heat, and that as much was written
// as the clients know of.
func TestHeat(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 4, Splits: -1})
		rng, puts, began := rand.New(rand.NewPCG(seed, 9)), 0, time.Now()
		load := func() {
			for range 600 {
				key := fmt.Sprintf("/b/hot/%03d", rng.IntN(500))
				if rng.IntN(5) == 0 {
					key = fmt.Sprintf("/%c/%03d", "ac"[rng.IntN(2)], rng.IntN(500))
				}
				c.put(1+rng.IntN(4), key)
				puts++
				time.Sleep(50 * time.Millisecond)
			}
		}
		load()
		c.must(c.Split(1, "/b/hot/250"))
		load()
		c.Move(1, "/b/hot/250", seed)
		load()
		c.Eventually(time.Minute, "merge", func() error {
			c.Align(1, "/b/hot/000") // each time, because rebalancing separates the two ranges again
			return c.Merge(1, "/b/hot/000")
		})
		load()
		for i := 1; i <= 4; i++ {
			c.must(c.Node(i).Stop())
			c.Restart(i)
			c.AwaitReady(time.Minute)
		}
		load()
		time.Sleep(2 * time.Minute)
		for i := 1; i <= 4; i++ {
			total, hot := c.heatOf(i, &pontoonpb.HeatRequest{FromUnix: began.Unix()}, "/b/hot/")
			t.Logf("node %d: %.0f writes, %.1f %% of them below the prefix", i, total, 100*hot/total)
			if share := hot / total; share < 0.75 || share > 0.85 {
				t.Errorf("seed %d: the prefix has %.3f of the heat", seed, share)
			}
			if total < 0.98*float64(puts) || total > 1.02*float64(puts) {
				t.Errorf("seed %d: %.0f writes are known, and %d were made", seed, total, puts)
			}
		}
	})
}

// Gets that share one read must all count, or a hot key would look cool.
func TestHeatOfSharedGets(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		const gets = 800
		c, began := New(t, Options{Seed: seed, Nodes: 4, Splits: -1}), time.Now()
		for i := range 4 {
			c.put(i, "/hot")
		}
		var wg sync.WaitGroup
		for i := range gets {
			wg.Go(func() {
				if _, err := c.Node(1+i%4).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("/hot")}); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		time.Sleep(2 * time.Minute)
		req := &pontoonpb.HeatRequest{Kind: pontoonpb.HeatKind_HEAT_READS, FromUnix: began.Unix()}
		if total, _ := c.heatOf(1, req, ""); total < 0.95*gets || total > 1.05*gets {
			t.Errorf("seed %d: %.0f reads are known, and %d were made", seed, total, gets)
		}
	})
}

// put writes a key through any node, beginning with i.
func (c *Cluster) put(i int, key string) {
	c.t.Helper()
	c.Eventually(time.Minute, "put", func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		i = 1 + i%c.Size()
		_, err := c.Node(i).KV().Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte("v")})
		return err
	})
}

// heatOf returns the number of requests in a heat table, and of those below a prefix, as a node tells them.
func (c *Cluster) heatOf(i int, req *pontoonpb.HeatRequest, prefix string) (total, below float64) {
	c.t.Helper()
	ask := func(ctx context.Context, n *node.Node) (*pontoonpb.HeatResponse, error) {
		return n.Admin().Heat(ctx, req)
	}
	table, err := call(c.t.Context(), c.Node(i), ask)
	if err != nil || len(table.Errors) > 0 {
		c.t.Fatalf("seed %d: %v, %v", c.opt.Seed, err, table)
	}
	for r, row := range table.Rows {
		next := ""
		if r+1 < len(table.Rows) {
			next = string(table.Rows[r+1].Start)
		}
		keys := heat.Prefix(string(row.Start), next)
		for at, col := range table.Columns {
			n := max(0, float64(table.Heat[r*len(table.Columns)+at])) * float64(col.ToUnix-col.FromUnix)
			total += n
			if len(keys) >= len(prefix) && keys[:len(prefix)] == prefix {
				below += n
			}
		}
	}
	return total, below
}
