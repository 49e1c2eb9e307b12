package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
)

// With ticks of shortTick, 200 groups are paced as 10,000 are with the default ticks.
const shortTick = 2 * time.Millisecond

// crashLeaderOfMany crashes node 3 while it leads 200 sleeping groups. It returns in the tick in which the
// others notice that. Node 1 has the preferred replicas.
func crashLeaderOfMany(t *testing.T) *cluster {
	c := newClusterWith(t, 3, 200, simnet.Options{Seed: 1, Delay: shortTick / 100}, func(n *testNode) {
		n.adjust = func(cfg *Config) { cfg.HeartbeatInterval, cfg.ElectionTimeout = shortTick, 10*shortTick }
	})
	t.Cleanup(c.close)
	c.eventually(5*time.Second, "leaders", c.allLed)
	for _, r := range c.ranges {
		c.leader(r).host.Group(r).TransferLeader(3)
	}
	c.eventually(5*time.Second, "node 3 leads sleeping groups", func() bool {
		return c.nodes[2].inRole(Leader) == len(c.ranges) && c.asleep() == 3*len(c.ranges)
	})
	c.nodes[2].crash()
	for c.nodes[0].host.alive(3) || c.nodes[1].host.alive(3) {
		time.Sleep(shortTick)
	}
	return c
}

// inRole counts the node's replicas that have a role.
func (n *testNode) inRole(role Role) (replicas int) {
	synctest.Wait()
	for _, r := range n.c.ranges {
		if n.host.Group(r).Status().Role == role {
			replicas++
		}
	}
	return replicas
}

// TestMassFailoverIsPaced checks that the elections are spread out, but end before any election timeout.
func TestMassFailoverIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := crashLeaderOfMany(t)
		time.Sleep(2 * shortTick)
		if got := c.nodes[0].inRole(Leader); got == len(c.ranges) {
			t.Errorf("all %d elections ran at once", got)
		}
		time.Sleep(5 * shortTick)
		if got := c.nodes[0].inRole(Leader); got != len(c.ranges) {
			t.Errorf("%d of %d groups have a leader after 7 ticks", got, len(c.ranges))
		}
	})
}

// TestMassFailoverDefersToPreferredReplica keeps the preferred replicas from winning. The others must not
// compete with them at first, but must not wait forever either.
func TestMassFailoverDefersToPreferredReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := crashLeaderOfMany(t)
		c.net.Cut(2, 1)
		other, open := c.nodes[1], len(c.ranges)
		// They defer for 10 ticks, and their timeout has at least 9 left. The tick that detects the crash also
		// counts for the groups that wake during it, so the first campaign is in tick 18.
		time.Sleep(17 * shortTick)
		if got := other.inRole(Candidate); got != 0 {
			t.Errorf("%d replicas compete with the preferred ones after 17 ticks", got)
		}
		time.Sleep(15 * shortTick)
		open -= c.nodes[0].inRole(Leader)
		if got := other.inRole(Candidate); got < open/2 || open == 0 {
			t.Errorf("%d replicas campaign after 32 ticks, in %d groups without a leader", got, open)
		}
		c.net.HealAll()
		c.eventually(5*time.Second, "leaders", c.allLed)
	})
}

// TestSimultaneousCandidates has both followers campaign at once while the leader's node lives, as they do when they draw
// the same timeout. They must not split the vote.
func TestSimultaneousCandidates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		r := c.ranges[0]
		c.eventually(20*time.Second, "all sleep", func() bool { return c.asleep() == 3 })
		time.Sleep(time.Second) // right after the nodes have started, the tie is not always broken
		gone := c.leader(r)
		term := gone.host.Group(r).Status().Term
		if err := gone.host.Remove(r); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Millisecond) // between two ticks
		a, b := c.nodes[gone.id%3].host.Group(r), c.nodes[(gone.id+1)%3].host.Group(r)
		a.Campaign()
		b.Campaign()
		c.eventually(time.Minute, "another leader", func() bool { return a.Status().Role == Leader || b.Status().Role == Leader })
		if got := a.Status().Term; got != term+1 {
			t.Errorf("the election took %d terms", got-term)
		}
	})
}
