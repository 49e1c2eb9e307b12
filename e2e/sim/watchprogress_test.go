package sim

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// watchedFollower is a cluster with one sleeping user range, and a watcher of the key k on a follower's node.
type watchedFollower struct {
	*Cluster
	leader, watching, other, spare int
	events                         clientv3.WatchChan
}

func withWatchedFollower(t *testing.T, f func(t *testing.T, w *watchedFollower)) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 4, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{"replicas": true, "finish": true, "leaders": true}
		}})
		mustPut(t, c, 1, "k", "0")
		time.Sleep(5 * time.Second)
		w := &watchedFollower{Cluster: c, leader: c.Leader(RangeID(0))}
		followers := slices.DeleteFunc(c.holders(1, "k"), func(i int) bool { return i == w.leader })
		w.watching, w.other = followers[0], followers[1]
		w.spare = 1 + 2 + 3 + 4 - w.leader - w.watching - w.other
		client := c.Client(w.watching, nil)
		defer client.Close()
		w.events = client.Watch(t.Context(), "k")
		time.Sleep(3 * time.Second)
		f(t, w)
	})
}

// mute drops the range's Raft messages from some nodes to the watching one.
func (w *watchedFollower) mute(from ...int) {
	for _, i := range from {
		w.net.MuteRange(w.Node(i).id, w.Node(w.watching).id, RangeID(0))
	}
}

// moveAway moves the watching node's replica to the spare node. It misses the last step's messages from some nodes.
func (w *watchedFollower) moveAway(muted ...int) {
	from, to := uint64(w.Node(w.watching).id), uint64(w.Node(w.spare).id)
	change := func(req *pontoonpb.ChangeReplicasRequest) {
		w.must(errorOf(w.Node(w.leader).Process().ChangeReplicas(context.Background(), []byte("k"), req)))
	}
	change(&pontoonpb.ChangeReplicasRequest{Add: to})
	time.Sleep(2 * time.Second)
	w.mute(muted...)
	change(&pontoonpb.ChangeReplicasRequest{Promote: []uint64{to}, Remove: []uint64{from}})
}

func (w *watchedFollower) expectEvent(t *testing.T, within time.Duration) {
	t.Helper()
	rev, begun := mustPut(t, w.Cluster, w.leader, "k", "1"), time.Now()
	select {
	case r := <-w.events:
		if took := time.Since(begun); len(r.Events) != 1 || r.Events[0].Kv.ModRevision != rev || took > within {
			t.Errorf("got %v, %v after %v, want revision %d within %v", r.Events, r.Err(), took, rev, within)
		}
	case <-time.After(time.Minute):
		t.Error("the watcher is silent")
	}
}

// TestSilentFeedIsReplaced: a watcher of one key gets its event, whatever keeps it from the local replica.
func TestSilentFeedIsReplaced(t *testing.T) {
	for name, fault := range map[string]func(*testing.T, *watchedFollower){
		"cut off": func(_ *testing.T, w *watchedFollower) { w.mute(w.leader, w.other) },
		"removed": func(_ *testing.T, w *watchedFollower) { w.moveAway(w.leader, w.other, w.spare) },
		"stalled": func(t *testing.T, w *watchedFollower) { t.Cleanup(w.stallApply(w.watching, RangeID(0), 1)) },
		"split": func(_ *testing.T, w *watchedFollower) {
			w.mute(w.leader, w.other)
			w.must(w.Split(w.leader, "j"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withWatchedFollower(t, func(t *testing.T, w *watchedFollower) {
				fault(t, w)
				w.expectEvent(t, 5*time.Second)
			})
		})
	}
}

// TestMoveEndsFeedAtOnce: a leader stops replicating to a replica as soon as it is removed, so that replica may never
// apply the entry that marks it as leaving. Its watchers must not wait for a timeout.
func TestMoveEndsFeedAtOnce(t *testing.T) {
	withWatchedFollower(t, func(t *testing.T, w *watchedFollower) {
		w.moveAway(w.leader)
		w.expectEvent(t, 100*time.Millisecond)
	})
}

// TestWatchedRangeSleeps: checking a feed's progress does not wake its range.
func TestWatchedRangeSleeps(t *testing.T) {
	withWatchedFollower(t, func(t *testing.T, w *watchedFollower) {
		client := w.Client(w.leader, nil)
		defer client.Close()
		client.Watch(t.Context(), "k")
		time.Sleep(time.Second)
		for range 1000 {
			time.Sleep(5 * time.Millisecond)
			for _, s := range w.Node(w.leader).Process().Statuses() {
				if s.Descriptor.Span.Contains(ids.UserKey([]byte("k"))) && !s.Raft.Asleep {
					t.Fatal("the range is awake")
				}
			}
		}
	})
}

// TestStuckWatcherShowsInStatus: all nodes are connected, but no replica applies the watched key's write.
func TestStuckWatcherShowsInStatus(t *testing.T) {
	withWatchedFollower(t, func(t *testing.T, w *watchedFollower) {
		for _, i := range []int{w.leader, w.watching, w.other} {
			defer w.stallApply(i, RangeID(0), 1)()
		}
		client := w.Client(w.leader, nil)
		defer client.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _ = client.Put(ctx, "k", "1") // it commits, but cannot be acknowledged
		w.Eventually(20*time.Second, "status reports the watcher", func() error {
			time.Sleep(time.Second)
			o, err := w.Node(w.spare).Process().Admin().Overview(auth.AsNode(t.Context()), &pontoonpb.OverviewRequest{})
			if o.GetRates().GetStalledWatchers() != 1 {
				return fmt.Errorf("problems %v, error %v", o.GetProblems(), err)
			}
			return nil
		})
	})
}
