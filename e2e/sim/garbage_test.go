package sim

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/storage"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// checkGarbage examines a copy of each node's engine. Every link must name the version before it. If strict, no
// replica may have a version that it claims to have collected. After a range recovery it may, because a transaction can
// then commit below the compaction. It returns the number of links to a predecessor.
func (c *Cluster) checkGarbage(strict bool) (links int) {
	for _, n := range c.staying() {
		engine, err := storage.Open(storage.Config{
			Dir: fmt.Sprintf("/n%d/data", n.index), FS: n.disk().CrashClone(vfs.CrashCloneCfg{}), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		})
		c.must(err)
		ranges, err := engine.Ranges()
		c.must(err)
		view := engine.View()
		for _, r := range ranges {
			var newerKey []byte
			var newer storage.Version
			c.must(view.Versions(r.Descriptor.Span, 0, 1<<60, func(key []byte, v *storage.Version) bool {
				if v.Replaced {
					return true
				}
				same, live := bytes.Equal(key, newerKey), v.Mod
				if v.Tombstone {
					live = 0
				}
				if same && newer.Mod > r.Applied.GCFloor && newer.Lineage.Known() && newer.Lineage.Prev != live {
					c.t.Errorf("node %d: %q at %d links to %d, want %d", n.index, key, newer.Mod, newer.Lineage.Prev, live)
				}
				if done := r.Applied.Collected; strict && (same && newer.Mod <= done || v.Tombstone && v.Mod < done) {
					c.t.Errorf("node %d has collected up to %d, but has %q at %d", n.index, done, key, v.Mod)
				}
				if newerKey, newer = append(newerKey[:0], key...), *v; v.Lineage.Prev != 0 {
					links++
				}
				return true
			}))
		}
		view.Close()
		c.must(engine.Close())
	}
	return links
}

// writeEveryWay sends concurrent requests of each kind that creates versions.
func writeEveryWay(t *testing.T, cl *clientv3.Client, rng *rand.Rand) {
	lease, err := cl.Grant(t.Context(), 600)
	for i := 0; i < 10 && err == nil; i++ {
		order := rng.Perm(Keys)
		a, b := Key(order[0]), Key(order[1])
		requests := [][]clientv3.Op{
			{clientv3.OpPut(a, "v")},
			{clientv3.OpPut(b, "v", clientv3.WithLease(lease.ID))},
			{clientv3.OpPut(a, "v"), clientv3.OpPut(b, "v")},
			{clientv3.OpPut(a, "v"), clientv3.OpPut(b, "v")},
			{clientv3.OpDelete(a)},
			{clientv3.OpDelete(a), clientv3.OpPut(b, "v")},
			{clientv3.OpDelete(a, clientv3.WithRange(b))},
			{clientv3.OpDelete("~", clientv3.WithFromKey()), clientv3.OpPut("~", "replaces its tombstone")},
		}
		results := make(chan error, 4)
		for range cap(results) {
			ops := requests[rng.IntN(len(requests))]
			go func() {
				_, err := cl.Txn(t.Context()).Then(ops...).Commit()
				results <- err
			}()
		}
		for range cap(results) {
			err = errors.Join(err, <-results)
		}
	}
	if err == nil {
		_, err = cl.Revoke(t.Context(), lease.ID)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestLinks: collection leaves nothing behind of versions with links, or of the older ones without them.
func TestLinks(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c, rng := New(t, Options{Seed: seed, Nodes: 4, Replicas: 3}), rand.New(rand.NewPCG(seed, 0))
		cl := c.Client(1, nil)
		defer cl.Close()
		writeEveryWay(t, cl, rng) // there are no links until the nodes have reported, and learned the features
		time.Sleep(3 * time.Second)
		for range 3 {
			now, err := cl.Get(t.Context(), "k")
			c.must(err)
			_, err = c.Node(1).KV().Compact(t.Context(), &pb.CompactionRequest{Revision: now.Header.Revision, Physical: true})
			c.must(err)
			writeEveryWay(t, cl, rng)
		}
		if c.checkGarbage(true) == 0 {
			t.Error("no version has a link")
		}
	})
}
