package multiraft

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestStuckWorkers blocks the workers of the node that leads all ranges, as a disk does that accepts no
// writes of any kind. Commands do not reach the groups of this node, and followers of sleeping groups miss no
// heartbeats.
func TestStuckWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 12, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "leaders", c.allLed)
		for _, r := range c.ranges {
			c.leader(r).host.Group(r).TransferLeader(1)
		}
		time.Sleep(3 * time.Second)
		for _, r := range c.ranges {
			if n := c.leader(r); n == nil || n.id != 1 || !n.host.Group(r).Status().Asleep {
				t.Fatal("range", r, "is not asleep on node 1")
			}
		}
		var end atomic.Int64
		for _, r := range c.ranges[:4] {
			c.nodes[0].inspect(r, func(_ *Group, m *machine) { m.stuckUntil = &end })
		}
		end.Store(time.Now().Add(40 * time.Second).UnixNano())
		for _, r := range c.ranges[:4] {
			c.propose(r, "stuck")
			// One worker could take two of these ranges in a batch, and another would stay free.
			time.Sleep(20 * time.Millisecond)
		}
		c.eventually(5*time.Second, "other leaders", func() bool {
			return !slices.ContainsFunc(c.ranges, func(r ids.RangeID) bool {
				n := c.leader(r)
				return n == nil || n.id == 1
			})
		})
		for _, r := range c.ranges {
			if took, ok := c.write(r, time.Second); !ok {
				t.Errorf("range %d takes no write for %v", r, took)
			}
		}
		time.Sleep(time.Minute)
		c.eventually(20*time.Second, "all the same", c.converged)
		c.verify()
	})
}
