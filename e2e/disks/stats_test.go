package disks

import (
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// pageCost is what one page of a list took, apart from background work.
type pageCost struct {
	what  string
	took  time.Duration
	reads int64
}

// listUnderChurn reads pages of 500 keys while keys are created, and across a restart. It checks their counts.
func (c *cluster) listUnderChurn() (costs []pageCost) {
	page := func(what string, at int, from, to []byte, rev int64, count int) {
		began := time.Now()
		used := c.cost(func() {
			resp, err := c.Node(at).KV().Range(c.t.Context(), &pb.RangeRequest{Key: from, RangeEnd: to, Limit: 500, Revision: rev})
			if must(c.t, err); resp.Count != int64(count) {
				c.t.Errorf("%s: the count is %d, want %d", what, resp.Count, count)
			}
		}).Under("readPart")
		costs = append(costs, pageCost{what, time.Since(began), used.Ops})
		c.t.Logf("%d keys, %s: %d reads, %d kB", c.keys, what, used.Ops, used.Bytes/1000)
	}
	n, all, rev, created := c.keys/c.ranges, c.keys+1, c.revision(), 400*c.ranges
	page("the first page", 1, prefix, prefixEnd, 0, all)
	page("the first page of half a range", 2, key(n+n/4), key(n+n/4+n/2), 0, n/2)
	c.succeed(c.closed(1, 0, created/8, c.txn(8, func(r int) []byte { return fresh(c.keyIn(r)) })))
	page("the second page, after 400 creates per range", 1, key(500), prefixEnd, rev, all-500)
	page("the third page, at another node", 2, key(1000), prefixEnd, rev, all-1000)
	at := c.follower()
	c.restart(at)
	page("a first page after a restart", at, prefix, prefixEnd, 0, all+created)
	page("the fourth page, after the restart", at, key(1500), prefixEnd, rev, all-1500)
	page("the fifth page", at, key(2000), prefixEnd, rev, all-2000)
	return costs
}

// TestTargetPages: a page costs the same in a store of ten times the size.
func TestTargetPages(t *testing.T) {
	var small, large []pageCost
	measured(t, setup{keys: *keysFlag / 4}, func(c *cluster) { small = c.listUnderChurn() })
	measured(t, setup{keys: *keysFlag / 4 * 10}, func(c *cluster) { large = c.listUnderChurn() })
	for i, p := range large {
		atMost(t, p.what, max(p.took, small[i].took), 100*time.Millisecond)
		atMost(t, fmt.Sprintf("its reads, against %d with a tenth of the data", small[i].reads), p.reads, small[i].reads+bucketReads)
	}
}

// bucketReads is about what it takes to read one bucket of the statistics. Where a page ends in it is a matter of chance.
const bucketReads = 30

// percentRead returns the share of some nodes' data that is read during f and the next minute, apart from replica checks.
func (c *cluster) percentRead(nodes int, f func()) float64 {
	used := c.cost(func() { f(); time.Sleep(time.Minute) })
	c.t.Log(used)
	return 100 * float64(used.Reads.Bytes-used.Under("(*Export).Hash").Bytes) / float64(int64(nodes)*c.storedBytes(1))
}

func (c *cluster) restartAndSplit(percentMax float64) {
	atMost(c.t, "% of the data read by a restart", c.percentRead(1, func() { c.restart(c.follower()) }), percentMax)
	middle := string(key(c.keys / c.ranges / 2))
	atMost(c.t, "% of the data read by a split", c.percentRead(c.nodes, func() { must(c.t, c.Split(1, middle)) }), percentMax)
}

// A restart checks both ends of every file, and reads the tables that delete much. For their share to be a real node's,
// the files are written with the default memtable, and the store is ten times as large as that.
func TestTargetRestartAndSplit(t *testing.T) {
	s := setup{keys: *keysFlag * 10, loadMemTable: node.Default().MemTableBytes}
	measured(t, s, func(c *cluster) { c.restartAndSplit(2) })
}

// TestNoScansOfStoredData is the quick version of both targets. One bucket is up to an eighth of so small a store.
func TestNoScansOfStoredData(t *testing.T) {
	longtest.Skip(t)
	counted(t, setup{}, func(c *cluster) {
		c.restartAndSplit(20)
		for _, p := range c.listUnderChurn() {
			atMost(t, "reads of "+p.what, p.reads, 2*bucketReads)
		}
	})
}
