package disks

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
)

// putsDuring measures cold updates and puts of a cached key while f runs.
func (c *cluster) putsDuring(f func()) (cold, hot *latencies) {
	stopCold, stopHot := c.offer(100, c.put(c.anyKey)), c.offer(100, c.put(always(hotKey)))
	f()
	return c.succeed(stopCold()), c.succeed(stopHot())
}

// undisturbedBy compares the latency of puts during f with their normal latency. The onset of f is only logged.
func (c *cluster) undisturbedBy(onset time.Duration, f func()) {
	normalCold, normalHot := c.putsDuring(func() { time.Sleep(4 * time.Second) })
	var running sync.WaitGroup
	running.Go(f)
	if onset > 0 {
		cold, hot := c.putsDuring(func() { time.Sleep(onset) })
		c.t.Logf("in the first %v: updates: %v; puts: %v", onset, cold, hot)
	}
	cold, hot := c.putsDuring(running.Wait)
	c.t.Logf("updates: %v; puts: %v", cold, hot)
	atMost(c.t, "p99 of cold updates", cold.p99(), 3*normalCold.p99())
	atMost(c.t, "p99 of cached puts", hot.p99(), 3*normalHot.p99())
}

// awaitCopies waits until the nodes have ingested snapshots of that many bytes.
func (c *cluster) awaitCopies(bytes int64) {
	c.Eventually(2*time.Minute, "the replicas are copied", func() error {
		if got := int64(c.metric("ingested_bytes_total")); got < bytes {
			return fmt.Errorf("%d of %d bytes", got, bytes)
		}
		return nil
	})
}

func TestTargetJoin(t *testing.T) {
	measured(t, setup{}, func(c *cluster) {
		c.undisturbedBy(0, func() {
			began := time.Now()
			c.Join()
			c.awaitCopies(c.storedBytes(1) / 2)
			time.Sleep(2 * time.Second) // the old replicas are compacted away
			t.Logf("copied in %v", time.Since(began))
		})
	})
}

func TestTargetBulkLoad(t *testing.T) {
	// At the default sizes, a few transactions would fill a memtable, and a compaction would evict its own readahead.
	s := setup{pageCache: 24 << 20, configure: func(_ int, cfg *node.Config) { cfg.MemTableBytes, cfg.CacheBytes = 8<<20, 32<<20 }}
	measured(t, s, func(c *cluster) {
		elections := c.elections()
		// The budget reacts to latency, so it needs a moment. That would dominate the p99 of a load as short as this one.
		c.undisturbedBy(time.Second, func() {
			load := c.succeed(c.closed(16, 0, c.keys/64, c.txn(100, func(r int) []byte { return fresh(c.keyIn(r)) })))
			atLeast(t, "keys loaded per second", int(100*load.rate()), 5000)
		})
		atMost(t, "elections", c.elections()-elections, 0)
	})
}

// A repair gets its share of disks that clients saturate.
func TestTargetRepairUnderLoad(t *testing.T) {
	s := setup{speed: diskmodel.Cloud(), configure: func(_ int, cfg *node.Config) { cfg.Balance.RepairAfter = 5 * time.Second }}
	s.speed.IOPS, s.pageCache = 500, 8<<20
	measured(t, s, func(c *cluster) {
		c.shunned = c.follower()
		must(t, c.Node(c.shunned).Stop())
		c.putsDuring(func() { time.Sleep(5 * time.Second) })
		var repaired atomic.Bool
		var clients sync.WaitGroup
		defer clients.Wait()
		defer repaired.Store(true)
		gets := &latencies{began: time.Now()}
		for range 24 {
			clients.Go(func() {
				for !repaired.Load() {
					gets.do(c.get(c.anyKey))
				}
			})
		}
		joined := c.Join()
		took := c.Eventually(10*time.Second+time.Duration(c.keys*valueBytes>>20)*time.Second/2, "the stopped node is replaced", func() error {
			n, err := c.Replicas(joined, c.shunned)
			if n > 0 {
				return fmt.Errorf("it has %d replicas", n)
			}
			return err
		})
		repaired.Store(true)
		clients.Wait()
		atLeast(t, "p99 of the gets that saturate the disks", gets.p99(), 20*s.speed.Read)
		atLeast(t, "seconds that background work has yielded", c.metric("io_throttled_seconds_total"), 0.1)
		t.Logf("repaired in %v; gets: %v", took, gets)
	})
}
