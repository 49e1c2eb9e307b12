package fsm

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

// TestWipedFounderIsFenced: the group grew from node 1, whose program creates it at every start.
func TestWipedFounderIsFenced(t *testing.T) {
	simulate(t, 3, []NodeID{1}, func(c *cluster, n []*testNode) {
		c.ok(n[1].AddReplica(c.within(time.Minute), 1, 2))
		c.ok(n[1].AddReplica(c.within(time.Minute), 1, 3))
		c.write(1, "a")
		n[1].fs = storagetest.NewCrashFS(nil)
		n[1].restart()
		_ = n[1].CreateGroup(1, []NodeID{1}) // it fails if a peer has dialed already
		c.expectFenced(n[1], "a")
	})
}

func TestRolledBackNodeIsFenced(t *testing.T) {
	simulate(t, 3, []NodeID{1, 2, 3}, func(c *cluster, n []*testNode) {
		time.Sleep(time.Second)
		old := n[1].fs.Crash(100, rand.New(rand.NewPCG(1, 1)))
		c.write(1, "a")
		time.Sleep(time.Second)
		n[1].fs = old
		n[1].restart()
		c.expectFenced(n[1], "a")
	})
}

// expectFenced checks that a node fails, and stays out even when it reaches no peer, while group 1 keeps its state.
func (c *cluster) expectFenced(n *testNode, state string) {
	c.Helper()
	time.Sleep(2 * time.Second)
	c.is(errOf(n.Propose(c.within(time.Minute), 1, []byte("twin"))), ErrStaleDirectory)
	c.equal(c.read(1), state)
	c.ok(n.Close())
	c.net.Isolate(ids.NodeID(n.id))
	c.is(n.open(), ErrStaleDirectory)
}
