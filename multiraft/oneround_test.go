package multiraft

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
)

// TestFailoverTakesOneRound cuts a leader off from one follower after the other, so that their logs differ and they
// notice its loss at different times. There is a new leader a few round trips after the last one does.
func TestFailoverTakesOneRound(t *testing.T) {
	for seed := range int64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3+2*int(seed%2), 1, simnet.Options{Seed: seed, Delay: time.Millisecond})
				defer c.close()
				c.eventually(5*time.Second, "a leader", c.allLed)
				time.Sleep(time.Second)
				r, rng := c.ranges[0], rand.New(rand.NewPCG(uint64(seed), 0))
				old := c.leader(r)
				for _, i := range rng.Perm(len(c.nodes)) {
					c.propose(r, string(rune('a'+i)))
					time.Sleep(time.Duration(rng.IntN(30)) * time.Millisecond)
					c.net.Cut(old.id, c.nodes[i].id)
				}
				c.net.Isolate(old.id)
				time.Sleep(time.Second + 30*time.Millisecond)
				if l := c.leader(r); l == nil || l == old {
					for _, n := range c.nodes {
						t.Logf("node %v: %+v", n.id, n.host.Group(r).Status())
					}
					t.Errorf("seed %d: no new leader", seed)
				}
			})
		})
	}
}
