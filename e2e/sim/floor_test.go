package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestVersionsGoAfterOutage: the network fails just when compacted versions should be removed. They are
// removed later, without another compaction.
func TestVersionsGoAfterOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1})
		var rev int64
		for range 2 {
			for _, k := range []string{Key(0), Key(Keys - 1)} {
				rev = mustPut(t, c, 1, k, "value")
			}
		}
		_, err := c.Node(1).KV().Compact(context.Background(), &pb.CompactionRequest{Revision: rev})
		c.must(err)
		time.Sleep(time.Second)
		for i := 1; i <= 3; i++ {
			c.Isolate(i)
		}
		time.Sleep(40 * time.Second)
		c.HealNetwork()
		c.Eventually(2*time.Minute, "all old versions may go", func() error {
			for i := 1; i <= 3; i++ {
				for _, s := range c.Node(i).Process().Statuses() {
					for _, k := range []string{Key(0), Key(Keys - 1)} {
						if s.Descriptor.Span.Contains(ids.UserKey([]byte(k))) && s.GCFloor < ids.Revision(rev) {
							return fmt.Errorf("range %d on node %d keeps what is above %d", s.Descriptor.ID, i, s.GCFloor)
						}
					}
				}
			}
			return nil
		})
	})
}
