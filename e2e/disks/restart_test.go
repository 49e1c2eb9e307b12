package disks

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestRestartUnderLoad: a node gets the writes that it has missed from the logs, even if it was their leader.
func TestRestartUnderLoad(t *testing.T) {
	longtest.Skip(t)
	counted(t, setup{}, func(c *cluster) {
		for _, pick := range []func() int{c.follower, c.Sequencer} {
			c.shunned = pick()
			stop := c.offer(100, c.put(func() []byte { return c.keyIn(0) }))
			time.Sleep(2 * time.Second)
			must(c.t, c.Node(c.shunned).Stop())
			time.Sleep(4 * time.Second)
			c.Restart(c.shunned)
			c.AwaitReady(time.Minute)
			time.Sleep(2 * time.Second)
			updates := stop()
			atLeast(c.t, "updates", updates.count()-updates.failed, 400)
			atMost(c.t, "bytes of snapshots", c.metric("ingested_bytes_total"), 100_000) // the placement group is small
		}
	})
}
