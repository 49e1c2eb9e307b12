package sim

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/protobuf/proto"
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

// unpublisher fails the directory updates for the range of a key, once that is set.
type unpublisher struct {
	node.PeerTransport
	key *atomic.Pointer[string]
}

func (t unpublisher) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	var call pontoonpb.PlacementCall
	if key := t.key.Load(); key != nil && m == transport.MethodPlacement && proto.Unmarshal(payload, &call) == nil {
		if d := call.GetUpdateRange(); d != nil && wire.DescriptorFromProto(d).Span.Contains(ids.UserKey([]byte(*key))) {
			done(nil, errors.New("the update was lost"))
			return
		}
	}
	t.PeerTransport.Go(ctx, to, m, payload, done)
}

// TestHalfPublishedSplit: one half of a split loses all its replicas before the directory knows of it. A node that has
// missed the split still serves the other half, to its existing watcher too.
func TestHalfPublishedSplit(t *testing.T) {
	longtest.Skip(t)
	for lost, healthy := range map[string]string{"a": "z", "z": "a"} {
		t.Run(lost, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) { testHalfPublishedSplit(t, seed, lost, healthy) })
		})
	}
}

func testHalfPublishedSplit(t *testing.T, seed uint64, lost, healthy string) {
	const reader = 8
	var unpublished atomic.Pointer[string]
	c := New(t, Options{Seed: seed, Nodes: 8, Splits: -1, Drift: -1, Configure: func(i int, cfg *node.Config) {
		manualPlacement(i, cfg)
		cfg.Balance.Paused["repair"], cfg.Balance.Paused["finish"] = true, true
		open := cfg.Transport
		cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
			t, err := open(p)
			return unpublisher{t, &unpublished}, err
		}
	}})
	r := &leaseRig{Cluster: c, ctx: t.Context()}
	r.place(ids.UserSpace.Start, 5, 6, 7)
	leadKeyOn(c, healthy, 7)
	w, both := watchOne(c, reader, history.Span{Key: healthy}, 0), watchOne(c, reader, everything, 0)
	w.awaits(c, 5*time.Second, mustPut(t, c, reader, healthy, "before"))
	c.Isolate(reader)
	unpublished.Store(&lost)
	c.must(c.Split(7, "m"))
	missed := mustPut(t, c, 7, lost, "v")
	leadKeyOn(c, healthy, 7)
	moveReplica(c, 7, healthy, 5, 1)
	moveReplica(c, 7, healthy, 6, 2)
	time.Sleep(time.Second)
	c.Partition([]int{5}, []int{6}, []int{7})
	time.Sleep(10 * time.Second)
	c.Reconnect(reader)
	c.Eventually(20*time.Second, "a transaction succeeds", func() error { return putAll(c, reader, healthy, healthy+"2") })
	rev := mustPut(t, c, reader, healthy, "after")
	if v, err := get(c, reader, healthy); v != "after" {
		t.Errorf("got %q, %v", v, err)
	}
	w.awaits(c, 15*time.Second, rev)
	watchOne(c, reader, history.Span{Key: healthy}, rev).awaits(c, time.Second, rev)
	unpublished.Store(nil)
	c.HealNetwork()
	both.awaits(c, time.Minute, rev)
	if got, _, _ := both.seen(); !slices.Contains(got, missed) || !slices.IsSorted(got) {
		t.Errorf("the watcher of both halves got %v, which should include %d", got, missed)
	}
}
