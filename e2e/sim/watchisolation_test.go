package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// withAnchorAside runs a test in which the keys that start with "m" are on nodes 5 to 7, and all others on nodes 1 to 3.
func withAnchorAside(t *testing.T, test func(*testing.T, *leaseRig, *trap)) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		tr := &trap{}
		c := New(t, Options{Seed: seed, Nodes: 7, Splits: -1, Drift: -1, Configure: func(i int, cfg *node.Config) {
			manualPlacement(i, cfg)
			tr.configure(i, cfg)
		}})
		r := &leaseRig{Cluster: c, ctx: t.Context()}
		r.place(ids.UserSpace.Start, 1, 2, 3)
		r.moveAside()
		leadKeyOn(c, "m", 7)
		leadKeyOn(c, "x", 1)
		test(t, r, tr)
	})
}

// TestWatchBesideLostAnchor: a transaction's anchor loses quorum, and its lock on x stays. The watchers of another key
// in that range continue, at the leader, at a follower and on a node without a replica.
func TestWatchBesideLostAnchor(t *testing.T) {
	withAnchorAside(t, func(t *testing.T, r *leaseRig, tr *trap) {
		c, nodes := r.Cluster, []int{1, 2, 4}
		var held, free []*single
		for _, i := range nodes {
			held = append(held, watchOne(c, i, history.Span{Key: "x", End: "z"}, 0))
			free = append(free, watchOne(c, i, history.Span{Key: "y"}, 0))
		}
		tr.set("before-commit", func(int) { c.Partition([]int{6}, []int{7}) })
		c.wg.Go(func() { _ = putAll(c, 7, "m", "x") })
		<-tr.sprung
		time.Sleep(5 * time.Second)
		var revs []int64
		for round := range 12 {
			rev := mustPut(t, c, 1, "y", "v")
			revs = append(revs, rev)
			free = append(free, watchOne(c, nodes[round%3], history.Span{Key: "y"}, revs[0]))
			for _, w := range free {
				w.awaits(c, time.Second, rev)
			}
			time.Sleep(time.Duration(round) * time.Second)
		}
		for _, w := range held {
			if got, _, _ := w.seen(); len(got) > 0 {
				t.Fatalf("a watcher of the locked key got %v", got)
			}
		}
		c.HealNetwork()
		for _, w := range append(held, free...) {
			w.awaits(c, time.Minute, revs[len(revs)-1])
			got, _, _ := w.seen()
			own := slices.DeleteFunc(slices.Clone(got), func(rev int64) bool { return !slices.Contains(revs, rev) })
			if !slices.IsSorted(got) || !slices.Equal(own, revs) {
				t.Errorf("got %v, want %v", got, revs)
			}
		}
	})
}

// TestWatchBesideDistantAnchor: transactions with a distant anchor keep locking x. Events of y do not wait for them.
func TestWatchBesideDistantAnchor(t *testing.T) {
	withAnchorAside(t, func(t *testing.T, r *leaseRig, _ *trap) {
		const distance = 40 * time.Millisecond
		c, until := r.Cluster, time.Now().Add(10*time.Second)
		w := watchOne(c, 4, history.Span{Key: "y"}, 0)
		c.SlowNetwork(7, distance)
		c.wg.Go(func() {
			for time.Now().Before(until) {
				_ = putAll(c, 7, "m", "x")
			}
		})
		events, late := 0, 0
		for ; time.Now().Before(until); events++ {
			rev := mustPut(t, c, 1, "y", "v")
			time.Sleep(distance / 2)
			if got, _, _ := w.seen(); !slices.Contains(got, rev) {
				late++
			}
		}
		if t.Logf("%d of %d events took more than %v", late, events, distance/2); late > events/10 {
			t.Error("the watcher waits for the anchor")
		}
	})
}
