package sim

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// blobBytes returns the size of a node's blob files.
func blobBytes(c *Cluster, node int) (size int64) {
	disk, dir := c.Node(node).disk(), fmt.Sprintf("/n%d/data/", node)
	names, err := disk.List(dir)
	c.must(err)
	for _, name := range names {
		if info, err := disk.Stat(dir + name); err == nil && strings.HasSuffix(name, ".blob") {
			size += info.Size()
		}
	}
	return size
}

// TestLargeValues: a new cluster separates them. They reach a node that was down by snapshots, and a
// defragmentation right after a compaction frees the old ones.
func TestLargeValues(t *testing.T) {
	catchUpBySnapshot(t)
	bubble(t, func(t *testing.T) {
		const size = 32 << 10
		c := New(t, Options{Seed: 1})
		time.Sleep(5 * time.Second)
		value, random := make([]byte, size), rand.NewChaCha8([32]byte{})
		var rev int64
		for round := range 4 {
			if round == 2 {
				c.PowerOff(3)
				time.Sleep(5 * time.Second)
			}
			_, _ = random.Read(value)
			rev = overwrite(t, c, string(value))
		}
		time.Sleep(10 * time.Second)
		c.Restart(3)
		time.Sleep(10 * time.Second)
		if got := blobBytes(c, 1); got < 3*Keys*size {
			t.Errorf("the blob files have %d bytes before the compaction", got)
		}
		compactAt(c, rev)
		for i := 1; i <= 3; i++ {
			_, err := c.Node(i).Process().Maintenance().Defragment(t.Context(), &pb.DefragmentRequest{})
			c.must(err)
			all, err := c.Node(i).KV().Range(t.Context(), &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), Serializable: true})
			c.must(err)
			for _, kv := range all.Kvs {
				if string(kv.Value) != string(value) {
					t.Errorf("node %d has a wrong value of %s", i, kv.Key)
				}
			}
			synctest.Wait()
			if got := blobBytes(c, i); len(all.Kvs) != Keys || got > (Keys+1)*size {
				t.Errorf("node %d has %d keys, and %d bytes of blob files", i, len(all.Kvs), got)
			}
		}
	})
}
