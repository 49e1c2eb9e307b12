package fsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
	"github.com/pontoon-kv/pontoon/storage/storagetest"
)

var three = []NodeID{1, 2, 3}

func TestDeposedLeader(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.write(1, "a", "")
		redirect, _ := errors.AsType[*NotLeaderError](errOf(n[2].Propose(c.Context(), 1, []byte("x"))))
		c.equal(*redirect, NotLeaderError{Leader: 1})
		c.net.Isolate(1)
		c.is(errOf(n[1].ReadBarrier(c.within(time.Millisecond), 1)), context.DeadlineExceeded)
		c.is(n[1].AddReplica(c.within(time.Millisecond), 1, 2), context.DeadlineExceeded)
		lost := make(chan error, 1)
		go func() { lost <- errOf(n[1].Propose(c.Context(), 1, []byte("y"))) }()
		time.Sleep(5 * time.Second)
		c.write(1, "b")
		c.net.HealAll()
		c.is(<-lost, ErrOutcomeUnknown)
		c.equal(c.read(1), "ab")
	})
}

func TestSoleVoterReadsAfterPowerFailure(t *testing.T) {
	simulate(t, 1, []NodeID{1}, func(c *cluster, n []*testNode) {
		c.write(1, "a")
		synctest.Wait()
		n[1].powerCycle(0, nil)
		// The window lasts for one log write, so the read has to be queued in the turn of the election.
		r, _, _ := n[1].find(1)
		c.ok(n[1].host.Remove(1))
		state, _, err := n[1].engine.Range(1)
		c.ok(err)
		reader := &eagerReader{replica: r, read: &request{done: make(chan struct{})}}
		c.ok(errOf(n[1].host.Add(multiraft.GroupConfig{State: state, StateMachine: reader})))
		<-reader.read.done
		synctest.Wait()
		c.equal(reader.early, false)
		c.equal(fmt.Sprint(reader.read.result.(readResult).machine), "a")
	})
}

type eagerReader struct {
	*replica
	read  *request
	early bool
}

func (r *eagerReader) Changed(g *multiraft.Group, s multiraft.Status) {
	if s.Role == multiraft.Leader {
		r.mu.queue = []*request{r.read}
		r.Process(g)
	}
}

func (r *eagerReader) ReadState(g *multiraft.Group, s multiraft.ReadState) {
	r.replica.ReadState(g, s)
	r.early = r.read.result != nil && fmt.Sprint(r.store.machine) == ""
}

// storedBytes returns the size of the replicas' data, without the tables that outlive them.
func storedBytes(n *testNode) (total int) {
	synctest.Wait()
	v := n.engine.View()
	defer v.Close()
	groups := ids.Span{Start: headKey(1), End: ids.SystemSpan.End}
	n.c.ok(v.ScanSystem(groups, func(_, value []byte) bool { total += len(value); return true }))
	return total
}

func TestInterruptedCheckpoint(t *testing.T) {
	simulate(t, 1, []NodeID{1}, func(c *cluster, n []*testNode) {
		large := strings.Repeat("abc", chunkBytes)
		n[1].onSnapshot.Store(new(func(w io.Writer) error {
			_, _ = io.WriteString(w, strings.Repeat("\xff", 10*chunkBytes))
			return io.ErrShortWrite
		}))
		c.write(1, padded(large, tailBytesMin))
		c.write(1, "d")
		for range 2 {
			n[1].restart()
			c.equal(c.read(1), large+"d")
		}
		c.equal(storedBytes(n[1]), 16+len(large+"d"))
	})
}

// outrun makes node 3 need a snapshot, and appends "bbb".
func outrun(c *cluster) {
	c.net.Isolate(3)
	time.Sleep(3 * time.Second)
	for range 3 {
		c.write(1, padded("b", 2<<20))
	}
	c.write(1, "") // triggers a checkpoint, which keeps the snapshot small
	time.Sleep(3 * time.Second)
	c.net.HealAll()
	time.Sleep(3 * time.Second)
}

func TestSlowCheckpoint(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.create(2, 3)
		old := n[3].journal(1)
		n[3].onSnapshot.Store(new(func(io.Writer) error { time.Sleep(12 * time.Second); return nil }))
		c.write(1, padded("a", tailBytesMin))
		time.Sleep(time.Second)
		c.write(1, "a")
		time.Sleep(time.Second)
		outrun(c)
		c.ok(errOf(n[3].Propose(c.within(time.Millisecond), 2, nil)))
		_, _ = n[3].ReadBarrier(c.Context(), 1) // makes the host offer the postponed entries again
		synctest.Wait()
		c.equal(old.String(), "a")
		time.Sleep(5 * time.Second)
		c.equal(n[3].journal(1).String(), "aabbb")
		c.equal(old.String(), "aa")
		c.equal(old.closed.Load(), true)
	})
}

func TestSnapshotDuringRestore(t *testing.T) {
	simulate(t, 3, []NodeID{1, 2}, func(c *cluster, n []*testNode) {
		c.ok(n[1].AddReplica(c.Context(), 1, 3))
		n[3].onRestore.Store(new(func() error { time.Sleep(30 * time.Second); return nil }))
		outrun(c)
		outrun(c)
		c.write(1, "c")
		time.Sleep(30 * time.Second)
		c.equal(n[3].journal(1).String(), "bbbbbbc")
	})
}

func TestFailedLearnerIsNotPromoted(t *testing.T) {
	simulate(t, 2, []NodeID{1}, func(c *cluster, n []*testNode) {
		n[2].onRestore.Store(new(func() error { time.Sleep(3 * time.Second); return io.ErrNoProgress }))
		c.equal(strings.Contains(fmt.Sprint(n[1].AddReplica(c.within(time.Minute), 1, 2)), "has stopped"), true)
		c.write(1, "a")
	})
}

func TestUnreachableLearnerIsNamed(t *testing.T) {
	simulate(t, 4, three, func(c *cluster, n []*testNode) {
		c.net.Isolate(4)
		err := n[1].AddReplica(c.within(10*time.Second), 1, 4)
		c.is(err, context.DeadlineExceeded)
		c.equal(strings.Contains(err.Error(), "node 4 has not caught up"), true)
	})
}

func TestFailedVoterIsReplaced(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.create(2, 3)
		n[3].onRestore.Store(new(func() error { return io.ErrNoProgress }))
		n[3].restart()
		c.is(errOf(n[3].Status(1)), ErrStopped)
		c.write(2, "other groups run")
		c.write(1, "a")
		time.Sleep(time.Second)
		c.equal(strings.Contains(fmt.Sprint(n[1].RemoveReplica(c.Context(), 1, 2)), "would lose quorum"), true)
		c.ok(n[1].RemoveReplica(c.Context(), 1, 3))
		c.ok(n[1].AddReplica(c.within(time.Minute), 1, 3))
		c.equal(n[3].journal(1).String(), "a")
	})
}

func TestRemoval(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.write(1, "a")
		c.ok(n[1].RemoveReplica(c.Context(), 1, 3))
		n[1].powerCycle(0, nil)
		c.equal(fmt.Sprint(n[1].Status(1)), "{0 [1 2] []} <nil>")
		time.Sleep(5 * time.Second)
		c.equal(n[3].journal(1).closed.Load(), true)
		for _, n := range n[1:] {
			c.ok(n.CreateGroup(1, three))
		}
		c.is(errOf(n[3].Status(1)), ErrNoReplica)
		c.equal(storedBytes(n[3]), 0)
		c.equal(c.read(1), "a")
	})
}

func TestCreationExcludesSnapshot(t *testing.T) {
	simulateUnconfirmed(t, 3, three, func(c *cluster, n []*testNode) {
		n[3].onSnapshot.Store(new(func(io.Writer) error {
			c.ok(errors.Join(n[1].CreateGroup(2, three), n[2].CreateGroup(2, three)))
			c.write(2, "a")
			time.Sleep(5 * time.Second)
			return nil
		}))
		c.ok(n[3].CreateGroup(2, three))
		time.Sleep(5 * time.Second)
		c.equal(n[3].journal(2).String(), "a")

		c.ok(errOf(n[3].acceptSnapshot(storage.RangeState{Descriptor: &ids.Descriptor{ID: 3}}))) // a transfer that fails
		c.create(3, three...)
		c.write(3, "b")
		time.Sleep(5 * time.Second)
		c.equal(n[3].journal(3).String(), "b")
	})
}

func TestWipedNodeCannotVote(t *testing.T) {
	simulateUnconfirmed(t, 3, three, func(c *cluster, n []*testNode) {
		time.Sleep(time.Second)
		c.net.Isolate(2)
		time.Sleep(3 * time.Second)
		c.write(1, "a")
		c.ok(n[1].Close())
		n[3].fs = storagetest.NewCrashFS(nil)
		n[3].restart()
		n[2].restart()
		c.ok(n[3].CreateGroup(1, three))
		c.net.HealAll()
		time.Sleep(10 * time.Second)
		c.ok(n[1].open())
		c.equal(c.read(1), "a")
	})
}

func TestBackpressureAndClose(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		c.net.Isolate(1)
		r, _, _ := n[1].find(1)
		r.pendingBytes.Add(pendingBytesMax - 2000)
		c.is(errOf(n[1].Propose(c.within(time.Millisecond), 1, make([]byte, 1000))), ErrOutcomeUnknown)
		c.is(errOf(n[1].Propose(c.Context(), 1, make([]byte, 1000))), ErrBusy)
		time.AfterFunc(time.Millisecond, func() { _ = n[1].Close() })
		err := errOf(n[1].Propose(c.Context(), 1, nil))
		c.is(err, ErrOutcomeUnknown)
		c.equal(errors.Is(err, ErrClosed), false)
		synctest.Wait()
		c.is(errOf(n[1].Propose(c.Context(), 1, nil)), ErrClosed)
		c.is(n[1].CreateGroup(2, three), ErrClosed)
	})
}

func TestInvalidInput(t *testing.T) {
	simulate(t, 3, three, func(c *cluster, n []*testNode) {
		ctx := c.Context()
		c.ok(n[3].Close())
		time.Sleep(3 * time.Second)
		for want, err := range map[string]error{
			"Listener is required":      errOf(Open(Config{})),
			"are required":              (&testNode{}).open(),
			"it holds node 3":           (&testNode{id: 4, fs: n[3].fs}).open(),
			"unknown group":             n[1].CreateGroup(unknownGroup, three),
			"invalid group ID 0":        n[1].CreateGroup(0, three),
			"invalid members []":        n[1].CreateGroup(2, nil),
			"invalid members [1 1]":     n[1].CreateGroup(2, []NodeID{1, 1}),
			"invalid members [2]":       n[1].CreateGroup(2, []NodeID{2}),
			"no replica":                errOf(n[1].Propose(ctx, 2, nil)),
			"invalid command":           errOf(n[1].Propose(ctx, 1, make([]byte, MaxCommandBytes+1))),
			"has no address":            n[1].AddReplica(ctx, 1, 9),
			"call TransferLeader first": n[1].RemoveReplica(ctx, 1, 1),
			"would lose quorum":         n[1].RemoveReplica(ctx, 1, 2),
			"a reachable voter":         n[1].TransferLeader(ctx, 1, 3),
		} {
			if !strings.Contains(fmt.Sprint(err), want) {
				c.Errorf("got error %v, want %q", err, want)
			}
		}
		c.write(1, padded("", MaxCommandBytes))
	})
}
