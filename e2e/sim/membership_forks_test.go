package sim

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestMembershipRecoveredMinority: node 3 is recovered by mistake, and rejects the others. They keep their quorum, and
// must not wait for its welcome when they restart.
func TestMembershipRecoveredMinority(t *testing.T) {
	for _, election := range []time.Duration{time.Second, 5 * time.Second} {
		opt := Options{Configure: func(_ int, cfg *node.Config) { cfg.ElectionTimeout = election }}
		fleetTest(t, election.String(), opt, func(f *fleet) {
			majority := f.all()[:2]
			f.Partition([]int{3})
			time.Sleep(noticed + 2*election)
			f.awaitRecovery(3)
			f.expectServing(majority...)
			f.HealNetwork()
			time.Sleep(noticed)
			f.expectServing(majority...)
			for _, nodes := range [][]*Node{majority[:1], majority[1:], majority} {
				f.powerCycle(nodes...)
				f.expectServing(majority...)
			}
		})
	}
}

func (f *fleet) awaitRecovery(through int) {
	f.t.Helper()
	f.Eventually(fleetPatience, "range recover", func() error {
		time.Sleep(time.Second)
		return errorOf(f.tryRecover(f.t.Context(), through))
	})
}

// TestMembershipBothSidesRecovered: both sides have rebuilt the placement group once, and one has changed its members
// since. Each keeps its own members and writes.
func TestMembershipBothSidesRecovered(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFleet(t, Options{Nodes: 5, Replicas: 5})
		time.Sleep(time.Second) // until every replica has the writes
		f.lose(5)
		f.Partition([]int{1, 2})
		time.Sleep(noticed)
		f.awaitRecovery(1)
		f.awaitRecovery(3)
		sides := [][]*Node{{f.Node(1), f.Node(2), f.Node(f.Join())}, {f.Node(3), f.Node(4)}}
		acked := []map[string]int64{f.acked, maps.Clone(f.acked)}
		for _, step := range []func(){func() {}, f.HealNetwork, func() { f.powerCycle(f.staying()...) }} {
			step()
			time.Sleep(2 * noticed)
			for i, side := range sides {
				f.acked = acked[i]
				f.expectServing(side...)
				f.expectMembers(side...)
			}
		}
	})
}

// restoreAllButLast takes a cold backup, and lets the cluster continue through later. It then restores and starts all
// nodes but the last, which stays down with its newer disk.
func (f *fleet) restoreAllButLast(later func()) (restored []*Node, witness *Node) {
	f.logs.genuine.Store(false)
	images, acked := map[*Node]*vfs.MemFS{}, maps.Clone(f.acked)
	for _, n := range f.all() {
		f.Kill(n.index)
		images[n] = n.image(100)
	}
	f.Heal()
	f.expectServing(f.all()...)
	later()
	time.Sleep(noticed)
	for _, n := range f.all() {
		f.Kill(n.index)
	}
	restored, witness, f.acked = f.all()[:f.Size()-1], f.Node(f.Size()), acked
	for _, n := range restored {
		n.setDisk(images[n])
		f.Restart(n.index)
	}
	f.expectServing(restored...)
	return restored, witness
}

// restartIfExited does what a service manager does.
func (f *fleet) restartIfExited(n *Node) {
	if !n.Up() || n.ended() != nil {
		f.must(n.Stop())
		f.Logf("restart %d: %v", n.index, n.boot(true))
	}
}

// TestMembershipRefusalEnds: a restored cluster serves. A node with a newer disk returns, and refuses node 1 at its next
// start. The refusal lasts while its author is merely down, and ends when the operator gives the author up.
func TestMembershipRefusalEnds(t *testing.T) {
	for name, nodes := range map[string]int{"by member remove": 5, "by range recover": 3} {
		fleetTest(t, name, Options{Nodes: nodes, Replicas: nodes}, func(f *fleet) {
			restored, witness := f.restoreAllButLast(func() {})
			refused := restored[0]
			f.restartIfExited(witness)
			time.Sleep(noticed)
			f.expectServing(restored...)
			f.must(refused.Stop())
			f.restartIfExited(refused)
			f.expectNoWrites(refused, witness)
			f.lose(witness.index)
			f.restartIfExited(refused)
			f.expectNoWrites(refused)

			if f.restartIfExited(refused); nodes == 3 {
				f.awaitRecovery(2)
			} else {
				f.removeMember(f.Node(2), witness.id)
			}
			f.Eventually(fleetPatience, "the refused node is ready", func() error {
				time.Sleep(time.Second)
				f.restartIfExited(refused)
				return refused.admitsClients()
			})
			f.expectServing(restored...)
			f.powerCycle(restored...)
			f.expectServing(restored...)
			f.expectMembers(restored...)
		})
	}
}

// TestMembershipRefusedDiskIsNoQuorum: only node 1 and the lost node 3 had a write, and node 1 is rolled back. If the
// survivors simply resumed, a watcher would continue across the lost write.
func TestMembershipRefusedDiskIsNoQuorum(t *testing.T) {
	for _, through := range []int{1, 2} {
		fleetTest(t, fmt.Sprint("through node ", through), Options{Nodes: 3, Replicas: 3}, func(f *fleet) {
			f.logs.genuine.Store(false)
			refused := f.Node(1)
			time.Sleep(time.Second)
			f.Kill(2)
			f.expectServing(refused) // node 2 lacks these writes
			old := refused.image(100)
			lost, err := refused.Process().KV().Put(f.t.Context(), &pb.PutRequest{Key: []byte("lost")})
			f.must(err)
			time.Sleep(time.Second)
			f.Kill(1)
			refused.setDisk(old)
			f.restartIfExited(refused)
			f.expectNoWrites(refused)
			f.lose(3)
			f.restartIfExited(refused)
			f.Restart(2)
			time.Sleep(noticed)
			if report := f.mustRecover(through); report.Compacted <= lost.Header.Revision {
				f.t.Errorf("revision %d was lost, but the history is compacted at %d", lost.Header.Revision, report.Compacted)
			}
			f.expectServing(refused, f.Node(2))
		})
	}
}

// TestMembershipRestoreUndoesRemoval: node 1 was removed after the backup, and is a member of the restored cluster. A
// node that remembers the removal returns. No recovery tells the two histories apart, yet its word must not count.
func TestMembershipRestoreUndoesRemoval(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFleet(t, Options{Nodes: 5, Replicas: 5})
		restored, witness := f.restoreAllButLast(func() {
			f.Kill(1)
			f.removeMember(f.Node(2), f.Node(1).id)
		})
		f.restartIfExited(witness)
		time.Sleep(2 * noticed)
		f.expectServing(restored...)
		f.lose(witness.index)
		f.powerCycle(restored...)
		f.expectServing(restored...)
	})
}
