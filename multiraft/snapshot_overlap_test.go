package multiraft

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/multiraft/internal/snapshot"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// withOneRange runs f with a cluster whose first node accepts new replicas, and any displacement.
func withOneRange(t *testing.T, f func(c *cluster, n *testNode, r ids.RangeID)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond})
		defer c.close()
		c.eventually(5*time.Second, "a leader", c.allLed)
		n := c.nodes[0]
		n.host.cfg.Displace = func(*ids.Descriptor) ([]ids.RangeID, error) { return nil, nil }
		n.host.cfg.AcceptSnapshot = func(s storage.RangeState) (StateMachine, error) {
			return &machine{c: c, node: n, r: s.Descriptor.ID, state: s}, nil
		}
		f(c, n, c.ranges[0])
	})
}

// expectOverlap checks whether the snapshot of a newer range at the end of a span would be rejected.
func (n *testNode) expectOverlap(when string, span ids.Span, want bool) {
	n.c.t.Helper()
	span.Start = ids.Next(span.Start)
	if err := n.host.checkOverlap(&ids.Descriptor{ID: 77, Generation: 9, Span: span}); (err != nil) != want {
		n.c.t.Errorf("%s: got %v, want a rejection: %v", when, err, want)
	}
}

// TestKeysOfStoppingReplicaAreReserved: its last turn may apply a split, which creates a replica for some of them.
func TestKeysOfStoppingReplicaAreReserved(t *testing.T) {
	withOneRange(t, func(c *cluster, n *testNode, r ids.RangeID) {
		removed := make(chan error)
		n.inspect(r, func(*Group, *machine) {
			go func() { removed <- n.host.Remove(r) }()
			time.Sleep(time.Millisecond)
			n.expectOverlap("during its last turn", c.span(r), true)
		})
		if err := <-removed; err != nil {
			c.t.Fatal(err)
		}
		n.expectOverlap("afterwards", c.span(r), false)
	})
}

// TestKeysOfDisplacedReplicaAreReserved: the installation deletes them, even where the snapshot has no keys.
func TestKeysOfDisplacedReplicaAreReserved(t *testing.T) {
	withOneRange(t, func(c *cluster, n *testNode, r ids.RangeID) {
		const absorber = 50
		span := c.span(r)
		s := c.initial(absorber, 2)
		s.Descriptor.Span, s.Descriptor.Generation = ids.Span{Start: c.span(r - 1).Start, End: ids.Next(span.Start)}, 5
		n.host.cfg.Displace = func(*ids.Descriptor) ([]ids.RangeID, error) {
			err := n.host.Remove(r)
			n.expectOverlap("before the installation", span, true)
			return []ids.RangeID{r}, err
		}
		if err := n.receive(s); err != nil {
			c.t.Fatal(err)
		}
		n.expectOverlap("afterwards", span, false)
	})
}

// extend installs a snapshot that adds the keys of range r+1 to range r. The group's worker is too busy to notice
// until resume is called.
func (n *testNode) extend(r ids.RangeID) (resume func()) {
	c := n.c
	s := c.initial(r, 2)
	s.Descriptor.Span.End, s.Descriptor.Generation = c.span(r+1).End, 5
	s.Applied, s.Truncated, s.Last = storage.Applied{Index: 100, Term: 20}, storage.EntryID{Index: 100, Term: 20}, 100
	c.net.Isolate(n.id)
	busy, resumed := make(chan struct{}), make(chan struct{})
	n.host.cfg.Displace = func(*ids.Descriptor) ([]ids.RangeID, error) {
		go n.inspect(r, func(*Group, *machine) { close(busy); <-resumed })
		<-busy
		return nil, nil
	}
	if err := n.receive(s); err != nil {
		c.t.Fatal(err)
	}
	return func() { close(resumed); synctest.Wait() }
}

// expectDisplaceable checks whether a snapshot may displace all replicas, which only a reservation prevents.
func (n *testNode) expectDisplaceable(when string, want bool) {
	n.c.t.Helper()
	if err := n.host.checkOverlap(&ids.Descriptor{ID: 77, Generation: 9, Span: ids.UserSpace}); (err == nil) != want {
		n.c.t.Errorf("%s: got %v, want it admitted: %v", when, err, want)
	}
}

// TestKeysOfInstalledSnapshotAreReserved: a snapshot has extended a range, whose worker is too busy to notice.
func TestKeysOfInstalledSnapshotAreReserved(t *testing.T) {
	withOneRange(t, func(c *cluster, n *testNode, r ids.RangeID) {
		resume := n.extend(r)
		n.expectOverlap("before the group's next turn", c.span(r+1), true)
		resume()
		n.expectDisplaceable("afterwards", true)
	})
}

// TestSnapshotWaitsForGrowingReplica: a snapshot extends a replica, which is removed before it learns of this. Its
// owner will erase or reopen the extension too, so no other replica may be created there until then.
func TestSnapshotWaitsForGrowingReplica(t *testing.T) {
	for _, fate := range []string{"erased", "reopened"} {
		withOneRange(t, func(c *cluster, n *testNode, r ids.RangeID) {
			resume, removed := n.extend(r), make(chan error)
			go func() { removed <- n.host.Remove(r) }()
			synctest.Wait()
			n.expectOverlap("while it stops", c.span(r+1), true)
			resume()
			if err := <-removed; err != nil {
				c.t.Fatal(err)
			}
			n.expectOverlap("before it is "+fate, c.span(r+1), true)
			s, _, err := n.engine.Range(r)
			if err != nil {
				c.t.Fatal(err)
			}
			if fate == "erased" {
				err = n.engine.EraseRange(r, s.Replica, s.Descriptor.Span)
			} else {
				_, err = n.host.Add(GroupConfig{State: s, StateMachine: &machine{c: c, node: n, r: r, state: s}})
			}
			if err != nil {
				c.t.Fatal(err)
			}
			n.expectDisplaceable("once it is "+fate, true)
		})
	}
}

// slowRestore is a state machine whose Restored waits for a channel.
type slowRestore struct {
	*machine
	resume chan struct{}
}

func (m slowRestore) Restored(g *Group, s storage.RangeState) error {
	<-m.resume
	return m.machine.Restored(g, s)
}

// TestKeysOfNewReplicaAreReserved: its owner does not know of it before Restored, so Displace would miss it. The
// receiver protects its keys during the ingest, and the reservation from then on.
func TestKeysOfNewReplicaAreReserved(t *testing.T) {
	withOneRange(t, func(c *cluster, n *testNode, r ids.RangeID) {
		rival := snapshot.Header{From: 2, To: 1, Term: 5, State: c.initial(77, 1)}
		rival.State.Descriptor.Span = c.span(r + 1)
		begin, err := rival.Encode()
		if err != nil {
			c.t.Fatal(err)
		}
		resume, response := make(chan struct{}), make(chan error, 1)
		n.host.cfg.AcceptSnapshot = func(s storage.RangeState) (StateMachine, error) {
			return slowRestore{&machine{c: c, node: n, r: s.Descriptor.ID, state: s}, resume}, nil
		}
		n.host.cfg.Displace = func(*ids.Descriptor) ([]ids.RangeID, error) {
			call := snapshot.Trailer{Range: 77, Session: 1, Kind: snapshot.Begin}.Append(begin)
			n.host.HandleSnapshot(2, call, func(_ []byte, err error) { response <- err })
			if err := <-response; err == nil || !strings.Contains(err.Error(), "overlap") {
				c.t.Errorf("during the ingest: got %v, want a rejection", err)
			}
			return nil, nil
		}
		if err := n.receive(c.initial(r+1, 2)); err != nil {
			c.t.Fatal(err)
		}
		synctest.Wait()
		n.expectDisplaceable("during Restored", false)
		close(resume)
		synctest.Wait()
		n.expectDisplaceable("afterwards", true)
	})
}

// TestSnapshotSparesStoredReplica: a replica that is about to be started keeps its vote and its log.
func TestSnapshotSparesStoredReplica(t *testing.T) {
	withOneRange(t, func(c *cluster, n *testNode, r ids.RangeID) {
		born := c.initial(r+1, n.id)
		n.host.cfg.Displace = func(*ids.Descriptor) ([]ids.RangeID, error) {
			n.store(func(b *storage.Batch) { b.CreateRange(born) })
			return nil, nil
		}
		if err := n.receive(c.initial(r+1, 2)); err == nil || !strings.Contains(err.Error(), "stored") {
			c.t.Errorf("stored during the transfer: got %v, want a rejection", err)
		}
		if _, err := n.host.admitSnapshot(&snapshot.Header{From: 2, To: born.Replica, State: born}); err == nil {
			c.t.Error("stored before the transfer: the snapshot is admitted")
		}
	})
}

// store commits a batch to the node's engine, without telling its host. Any goroutine may call it.
func (n *testNode) store(edit func(*storage.Batch)) {
	b := n.engine.NewBatch()
	defer b.Close()
	edit(b)
	if err := b.Commit(true); err != nil {
		n.c.t.Error(err)
	}
}

// receive sends the node a snapshot of an empty range, as if from the second node.
func (n *testNode) receive(s storage.RangeState) error {
	from := &testNode{c: n.c, id: 2, fs: vfs.NewMem()}
	from.open()
	defer from.engine.Close()
	from.store(func(b *storage.Batch) { b.CreateRange(s) })
	return <-sendSnapshot(n.c.t.(*testing.T), from, n, s.Descriptor.ID, s.Applied.Term)
}
