package multiraft

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/diskio"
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
