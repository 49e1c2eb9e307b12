package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// doomedKeys is the number of keys under each of the prefixes b/ and d/. They take many seconds to delete.
const doomedKeys = 1800

// slowDeletion is a cluster with doomed keys, in which one node lacks their range.
type slowDeletion struct {
	*Cluster
	test   *testing.T
	client *clientv3.Client
	lease  clientv3.LeaseID // of all doomed keys
}

func newSlowDeletion(t *testing.T, seed uint64) *slowDeletion {
	d := &slowDeletion{Cluster: New(t, Options{Seed: seed, Nodes: 4, Splits: -1}), test: t}
	time.Sleep(3 * time.Second) // until the nodes know the features in force
	d.client = d.Client(4, nil)
	granted, err := d.client.Grant(t.Context(), 3600)
	d.must(err)
	d.lease = granted.ID
	var puts []clientv3.Op
	for i := range 2 * doomedKeys {
		puts = append(puts, clientv3.OpPut(doomedKey(i), "old", clientv3.WithLease(d.lease)))
	}
	for part := range slices.Chunk(puts, 128) {
		d.must(errorOf(d.client.Txn(t.Context()).Then(part...).Commit()))
	}
	return d
}

func doomedKey(i int) string { return fmt.Sprintf("%c/%04d", "bd"[i/doomedKeys], i%doomedKeys) }

func (d *slowDeletion) byTxn() {
	d.must(errorOf(d.client.Txn(d.test.Context()).
		Then(clientv3.OpDelete("b/", clientv3.WithPrefix()), clientv3.OpDelete("d/", clientv3.WithPrefix())).Commit()))
}

func (d *slowDeletion) byTwoRequests() {
	d.must(errorOf(d.client.Delete(d.test.Context(), "b/", clientv3.WithPrefix())))
	d.must(errorOf(d.client.Delete(d.test.Context(), "d/", clientv3.WithPrefix())))
}

func (d *slowDeletion) byRevocation() { d.must(errorOf(d.client.Revoke(d.test.Context(), d.lease))) }

// watch opens a watch as an apiserver does. Each has its own client, because progress is requested per stream.
func (d *slowDeletion) watch(node int, prefix string) (*clientv3.Client, clientv3.WatchChan) {
	cl := d.Client(node, nil)
	events := cl.Watch(clientv3.WithRequireLeader(d.test.Context()), prefix,
		clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	d.next(events, 5*time.Second)
	return cl, events
}

func (d *slowDeletion) next(events clientv3.WatchChan, within time.Duration) (r clientv3.WatchResponse) {
	d.test.Helper()
	select {
	case r = <-events:
		d.must(r.Err())
	case <-time.After(within):
		d.test.Fatalf("no watch response within %v", within)
	}
	return r
}

// TestLargeDeletionSparesNeighbors: while large deletions are applied, watchers between the deleted prefixes get their
// events and progress promptly, from local and remote feeds. Watchers of all keys get everything in order, and no
// "no leader".
func TestLargeDeletionSparesNeighbors(t *testing.T) {
	longtest.Skip(t)
	useTinyDeletionPieces(t)
	for name, tc := range map[string]deletionCase{
		"txn":               {begin: (*slowDeletion).byTxn},
		"txn, two ranges":   {begin: (*slowDeletion).byTxn, split: true},
		"txn, crash":        {begin: (*slowDeletion).byTxn, crash: true},
		"two deletes":       {begin: (*slowDeletion).byTwoRequests},
		"revocation":        {begin: (*slowDeletion).byRevocation},
		"revocation, crash": {begin: (*slowDeletion).byRevocation, crash: true},
	} {
		t.Run(name, func(t *testing.T) { seeds(t, tc.run) })
	}
}

func useTinyDeletionPieces(t *testing.T) {
	t.Cleanup(threshold.Reset)
	threshold.Set("pipeline.spanDeletionPieceDefault", 2)
	threshold.Set("overlay.scanKeysMax", 1000)
}

type deletionCase struct {
	begin        func(*slowDeletion)
	split, crash bool
}

func (tc deletionCase) run(t *testing.T, seed uint64) {
	d := newSlowDeletion(t, seed)
	defer d.client.Close()
	if tc.split {
		d.must(d.Split(1, "c/5"))
	}
	d.slowAllLinks(50 * time.Millisecond)
	time.Sleep(3 * time.Second)
	leader := d.Leader(3)
	var everything []clientv3.WatchChan
	neighbors := map[*clientv3.Client]clientv3.WatchChan{}
	for _, n := range d.all() {
		if n.Index() != leader {
			wide, all := d.watch(n.Index(), "")
			defer wide.Close()
			cl, events := d.watch(n.Index(), "c/")
			defer cl.Close()
			everything, neighbors[cl] = append(everything, all), events
		}
	}
	tc.begin(d)
	const puts = 8
	for i := range puts {
		if tc.crash && i == 2 {
			d.Kill(leader)
			d.Restart(leader)
			time.Sleep(5 * time.Second)
		}
		rev := mustPut(t, d.Cluster, leader%4+1, fmt.Sprint("c/", i), "new")
		for cl, events := range neighbors {
			if r := d.next(events, 2*time.Second); len(r.Events) != 1 || r.Events[0].Kv.ModRevision != rev {
				t.Fatalf("after a put at %d: %+v", rev, r)
			}
			d.must(cl.RequestProgress(clientv3.WithRequireLeader(t.Context())))
			if r := d.next(events, 2*time.Second); !r.IsProgressNotify() || r.Header.Revision < rev {
				t.Fatalf("progress after a put at %d: %+v", rev, r)
			}
		}
		if i == 0 && len(everything[0]) > 0 {
			t.Fatal("the deletion ended too soon for this test")
		}
	}
	for _, events := range everything {
		d.expectDeletedThenPut(events, puts)
	}
}

func (d *slowDeletion) expectDeletedThenPut(events clientv3.WatchChan, puts int) {
	for i := 0; i < 2*doomedKeys+puts; {
		for _, ev := range d.next(events, 30*time.Second).Events {
			want, previous := fmt.Sprint("c/", i-2*doomedKeys), ""
			if i < 2*doomedKeys {
				want, previous = doomedKey(i), "old"
			}
			if i++; string(ev.Kv.Key) != want || string(ev.PrevKv.GetValue()) != previous {
				d.test.Fatalf("event %d is %v, want key %s", i, ev, want)
			}
		}
	}
}

// TestLargeDeletionOnSlowNetwork: a deletion does not take a round trip for each piece of the initial size, so its
// keys can soon be written again.
func TestLargeDeletionOnSlowNetwork(t *testing.T) {
	longtest.Skip(t)
	useTinyDeletionPieces(t)
	threshold.Set("pipeline.spanDeletionPieceDefault", 2*doomedKeys/150)
	for _, begin := range []func(*slowDeletion){(*slowDeletion).byTxn, (*slowDeletion).byRevocation} {
		seeds(t, func(t *testing.T, seed uint64) {
			d := newSlowDeletion(t, seed)
			defer d.client.Close()
			d.slowAllLinks(15 * time.Millisecond)
			begin(d)
			begun := time.Now()
			put := &pb.PutRequest{Key: []byte(doomedKey(2*doomedKeys - 1)), PrevKv: true}
			if r, err := d.Node(4).KV().Put(t.Context(), put); err != nil || r.PrevKv != nil || time.Since(begun) > 1500*time.Millisecond {
				t.Errorf("a put of the last deleted key after %v: %v, %v", time.Since(begun), r, err)
			}
		})
	}
}
