package upgrade

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// censusKeys of 4 kB fill several buckets of each range's statistics.
const censusKeys = 4000

// census writes keys, and remembers which were live at some revisions.
type census struct {
	*cluster
	rng  *rand.Rand
	live []bool
	past []censusState
}

type censusState struct {
	revision int64
	live     []bool
}

func censusKey(i int) string { return fmt.Sprintf("c/%04d", i) }

// churn deletes a span, and then puts and deletes keys in cross-range transactions.
func (c *census) churn(txns int) {
	c.t.Helper()
	cli, from := c.client(c.Nodes), c.rng.IntN(censusKeys-200)
	ops := []clientv3.Op{clientv3.OpDelete(censusKey(from), clientv3.WithRange(censusKey(from+200)))}
	clear(c.live[from : from+200])
	for ; ; txns-- {
		resp, err := cli.Txn(c.ctx).Then(ops...).Commit()
		if err != nil {
			c.t.Fatal(err)
		}
		if ops = nil; txns == 0 {
			c.past = append(c.past, censusState{resp.Header.Revision, slices.Clone(c.live)})
			return
		}
		for _, i := range c.rng.Perm(censusKeys)[:100] {
			if c.live[i] = c.rng.IntN(4) > 0; c.live[i] {
				ops = append(ops, clientv3.OpPut(censusKey(i), strings.Repeat("v", 4000)))
			} else {
				ops = append(ops, clientv3.OpDelete(censusKey(i)))
			}
		}
	}
}

// verify checks the counts of every node at each remembered revision, and runs the replica check.
func (c *census) verify(stage string) {
	c.t.Helper()
	for i, n := range c.Nodes {
		cli := c.client(c.Nodes[i : i+1])
		for _, s := range c.past {
			for _, span := range [][2]int{{0, censusKeys}, {c.rng.IntN(censusKeys / 2), censusKeys - c.rng.IntN(censusKeys/2)}} {
				want := len(slices.DeleteFunc(slices.Clone(s.live[span[0]:span[1]]), func(live bool) bool { return !live }))
				resp, err := cli.Get(c.ctx, censusKey(span[0]), clientv3.WithRange(censusKey(span[1])), clientv3.WithRev(s.revision), clientv3.WithLimit(1))
				if err != nil {
					c.t.Fatalf("%s: %s: %v", stage, n.Name, err)
				}
				if resp.Count != int64(want) {
					c.t.Errorf("%s: %s counts %d keys in %v at revision %d, want %d", stage, n.Name, resp.Count, span, s.revision, want)
				}
			}
		}
	}
	c.equal()
	for _, n := range c.Nodes {
		if strings.Contains(n.LogTail(1000), "statistics differ") {
			c.t.Fatalf("%s: %s had wrong statistics", stage, n.Name)
		}
	}
}

// TestRollingUpgradeKeepsCounts: the latest release and the current code must maintain each other's stored statistics.
func TestRollingUpgradeKeepsCounts(t *testing.T) {
	c := &census{rng: rand.New(rand.NewPCG(1, 1)), live: make([]bool, censusKeys)}
	c.cluster = startSplit(t, checkout.Latest, 3, func(c *cluster) string { return c.last }, []string{censusKey(censusKeys / 2)})
	c.churn(40)
	for round, stage := range []struct{ name, bin string }{{"upgrade", c.now}, {"rollback", c.last}, {"second upgrade", c.now}} {
		for i := range c.Nodes {
			c.restart(i, stage.bin)
			c.well()
			c.verify(stage.name)
			c.churn(3)
			c.verify(stage.name + ", after writes")
		}
		c.try(c.Nodes, "range", "split", censusKey(500*(round+1)), "--yes")
		if round > 0 {
			c.try(c.Nodes, "range", "merge", censusKey(0), "--yes")
		}
		c.past = c.past[len(c.past)-2:]
		if _, err := c.client(c.Nodes).Compact(c.ctx, c.past[0].revision, clientv3.WithCompactPhysical()); err != nil {
			t.Fatal(err)
		}
	}
	c.well()
	c.finish()
	c.churn(3)
	c.verify("finalized")
}
