package multiraft

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
)

func TestFollowerNearStallFallsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "a leader", c.allLed)
		time.Sleep(time.Second)
		r, data := c.ranges[0], strings.Repeat("x", 4<<10)
		leader := c.leader(r)
		disk := c.nodes[leader.id%3].host.cfg.Engine.IO
		disk.SetDepth(diskio.StallDepth - 1)
		c.propose(r, data)
		if time.Sleep(5 * time.Second); !c.acked(r, data) || c.converged() || c.leader(r) != leader {
			t.Fatal("the same leader should commit without the follower")
		}
		disk.SetDepth(0)
		c.eventually(10*time.Second, "the follower catches up", c.converged)
		c.verify()
	})
}

func TestFollowerThatCannotApplyFallsBehind(t *testing.T) {
	const limit = 16 << 10
	threshold.Set("multiraft.postponedBytesMax", limit)
	defer threshold.Reset()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "a leader", c.allLed)
		time.Sleep(time.Second)
		r := c.ranges[0]
		leader := c.leader(r)
		slow := c.nodes[leader.id%3]
		slow.machines[r].waitAt.Store(leader.host.Group(r).Status().Last + 1)
		for range 30 {
			c.propose(r, strings.Repeat("x", 4<<10))
			time.Sleep(100 * time.Millisecond)
		}
		var held int64
		slow.inspect(r, func(g *Group, _ *machine) { held = g.log.TailBytes() })
		if held < limit || held > 2*limit || c.leader(r) != leader {
			t.Errorf("the follower holds %d bytes, and the leader has changed: %v", held, c.leader(r) != leader)
		}
		slow.machines[r].waitAt.Store(0)
		slow.host.Group(r).Schedule()
		c.eventually(10*time.Second, "the follower catches up", c.converged)
		c.verify()
	})
}
