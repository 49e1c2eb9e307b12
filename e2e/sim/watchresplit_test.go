package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestWatchOfResplitRange: after a merge, the two halves of a watch are fed by different nodes. One hears of the next
// split late, and must not use the other's claims meanwhile.
func TestWatchOfResplitRange(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 4, Splits: -1, Drift: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{"replicas": true, "hot": true, "leaders": true, "merge": true, "split": true}
		}})
		holders := c.holders(1, "k/")
		a, b, d := holders[0], holders[1], holders[2]
		watching := 1 + 2 + 3 + 4 - a - b - d
		for _, key := range []string{"k/1", "k/2", "k/3", "k/m"} {
			time.Sleep(time.Second)
			c.must(c.Split(a, key))
		}
		client := c.Client(watching, nil)
		defer client.Close()
		responses := client.Watch(t.Context(), "k/", clientv3.WithPrefix())
		go func() {
			for clock.Sleep(client.Ctx(), 100*time.Millisecond) {
				_ = client.RequestProgress(client.Ctx())
			}
		}()
		var got, want []int64
		put := func(key string, pause time.Duration) {
			want = append(want, mustPut(t, c, a, key, "v"))
			time.Sleep(pause)
		}
		for range 8 {
			leadKeyOn(c, "k/a", a)
			leadKeyOn(c, "k/z", b)
			put("k/z", 7*time.Second) // feeds follow their leaders

			c.SlowLink(b, watching, 400*time.Millisecond, 0)
			c.must(c.Merge(a, "k/a"))
			time.Sleep(50 * time.Millisecond)
			leadKeyOn(c, "k/a", d) // only the left half has resubscribed
			put("k/0", time.Second)
			c.SlowLink(b, watching, 0, 0)
			leadKeyOn(c, "k/a", a)
			put("k/0", time.Second/2)

			c.SlowLink(d, watching, 400*time.Millisecond, 0)
			c.must(c.Split(a, "k/m"))
			put("k/z", time.Second)
			c.SlowLink(d, watching, 0, 0)
		}
		for timeout := time.After(5 * time.Second); !slices.Equal(got, want); {
			select {
			case r := <-responses:
				c.must(r.Err())
				for _, ev := range r.Events {
					got = append(got, ev.Kv.ModRevision)
				}
			case <-timeout:
				t.Fatalf("got the revisions %v, want %v", got, want)
			}
		}
	})
}

// leadKeyOn transfers the leadership of a key's range to a node that has a replica.
func leadKeyOn(c *Cluster, key string, i int) {
	c.Eventually(20*time.Second, "the leader moves", func() error {
		for _, s := range c.Node(i).Process().Statuses() {
			if d := s.Descriptor; d.Span.Contains(ids.UserKey([]byte(key))) {
				if c.Transfer(d.ID, i); c.Leader(d.ID) == i {
					return nil
				}
			}
		}
		return fmt.Errorf("node %d does not lead %s", i, key)
	})
}
