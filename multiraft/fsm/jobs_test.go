package fsm

import (
	"errors"
	"io"
	"sync"
	"testing"
	"time"
)

// hang blocks until the replica of group 1 is closed.
func (n *testNode) hang() error {
	<-n.replica(1).ctx.Done()
	return nil
}

func TestHungSnapshotLosesLeadership(t *testing.T) {
	for _, manual := range []bool{false, true} {
		simulate(t, 3, three, func(c *cluster, n []*testNode) {
			n[1].onSnapshot.Store(new(func(io.Writer) error { return n[1].hang() }))
			c.write(1, padded("a", tailBytesMin))
			c.is(errOf(n[1].Propose(c.within(100*time.Millisecond), 1, []byte("b"))), ErrOutcomeUnknown)
			if manual {
				c.ok(n[1].TransferLeader(c.within(100*time.Millisecond), 1, 3))
			}
			time.Sleep(2 * time.Second)
			c.ok(n[3].propose("c"))
			c.equal(n[1].logged("slow state machine"), true)
			c.fails(n[3].TransferLeader(c.Context(), 1, 1), "can apply commands")
			n[3].host.Group(1).TransferLeader(1) // as a leader with a stalled disk would
			time.Sleep(100 * time.Millisecond)
			c.equal(leaderOf(n[1].host.Group(1)), NodeID(3))
		})
	}
}

func TestEquallySlowSnapshotsKeepLeader(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.write(1, padded("a", tailBytesMin))
		time.Sleep(time.Second)
		for _, n := range n[1:] {
			n.onSnapshot.Store(new(func(io.Writer) error { time.Sleep(5 * time.Second); return nil }))
		}
		c.ok(n[1].propose("b"))
	})
}

func TestRemovalWaitsForSlowVoter(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.write(1, padded("a", tailBytesMin))
		time.Sleep(time.Second)
		n[2].onSnapshot.Store(new(func(io.Writer) error { time.Sleep(3 * time.Second); return nil }))
		c.write(1, "b")
		time.Sleep(2 * time.Second)
		c.ok(n[1].RemoveReplica(c.Context(), 1, 3))
	})
}

func TestRestoringReplicaCampaignsLast(t *testing.T) {
	for _, longestLog := range []bool{false, true} {
		simulate(t, 4, []NodeID{1, 3, 4}, func(c *cluster, n []*testNode) {
			n[3].onRestore.Store(new(n[3].hang))
			outrun(c)
			c.equal(n[3].onRestore.Load() == nil, true)
			if longestLog { // node 4 cannot win until node 3 has passed on this entry
				c.net.MuteRange(1, 4, 1)
			}
			c.write(1, "c")
			time.Sleep(10 * time.Millisecond)
			c.ok(n[1].Close())
			for range 1000 {
				time.Sleep(10 * time.Millisecond)
				c.equal(leaderOf(n[3].host.Group(1)) != 3 || longestLog, true)
			}
			c.ok(n[4].propose("d"))
			c.equal(c.read(1), "bbbcd")
		})
	}
}

func TestFailedSnapshotIsRetried(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		for _, n := range n[1:] {
			n.onSnapshot.Store(new(func(w io.Writer) error { return errors.Join(errOf(w.Write([]byte("torn"))), io.ErrShortWrite) }))
		}
		c.write(1, padded("a", tailBytesMin))
		for _, command := range []string{"b", "c"} {
			time.Sleep(2 * time.Second)
			c.equal(storedBytes(n[1]) > tailBytesMin, true)
			c.ok(n[1].propose(command))
		}
		time.Sleep(time.Second)
		for _, n := range n[1:] {
			c.equal(n.logged("failed to snapshot") && storedBytes(n) < 100, true)
			n.restart()
			c.equal(n.journal(1).String(), "abc")
		}
	})
}

func TestLocalFailureStopsOneReplica(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		n[1].failApply.Store(true)
		c.is(n[1].propose("a"), ErrOutcomeUnknown)
		c.is(errOf(n[1].Status(1)), ErrStopped)
		c.is(errOf(n[1].Status(1)), io.ErrShortWrite)
		c.write(1, "b")
		n[1].restart()
		time.Sleep(3 * time.Second)
		c.equal(n[1].journal(1).String(), "ab")
	})
}

func TestIndexIsTheSameEverywhere(t *testing.T) {
	simulate(t, 3, []NodeID{1, 2}, func(c *cluster, n []*testNode) {
		var clients sync.WaitGroup
		for range 100 { // they share log entries
			clients.Go(func() { _ = n[1].propose("a") })
		}
		clients.Wait()
		c.add(3)
		n[2].restart()
		for _, other := range n[2:] {
			c.equal(other.journal(1).index.Load(), max(1, n[1].journal(1).index.Load()))
		}
	})
}
