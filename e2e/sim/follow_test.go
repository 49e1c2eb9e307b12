package sim

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestProgressFollowsOnEveryNode: after three progress requests, a watcher is told of each write to another range. With
// six nodes and three replicas, half of the nodes have no replica of that range, and hear of it only by asking.
func TestProgressFollowsOnEveryNode(t *testing.T) {
	const nodes, writes = 6, 10
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: nodes, Splits: -1, Configure: func(_ int, cfg *node.Config) {
			cfg.Replicas = 3
			for _, key := range []string{"b", "m", "w", "x"} {
				cfg.InitialSplits = append(cfg.InitialSplits, []byte(key))
			}
		}})
		time.Sleep(5 * time.Second)
		for i := 1; i <= nodes; i++ {
			watcher, writer := c.Client(i, nil), c.Client(i%nodes+1, nil)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			events := watcher.Watch(ctx, "w/", clientv3.WithPrefix(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
			<-events
			put := func() int64 {
				resp, err := writer.Put(ctx, "c", fmt.Sprint(i))
				c.must(err)
				return resp.Header.Revision
			}
			put() // the writer connects, and finds the range
			time.Sleep(time.Second)
			for range 3 {
				put()
				c.must(watcher.RequestProgress(ctx))
				<-events
			}
			for n := range writes {
				want := put()
				if got := <-events; !got.IsProgressNotify() || got.Header.Revision != want {
					t.Fatalf("node %d, write %d: got %+v, want progress at %d", i, n, got, want)
				}
			}
			time.Sleep(2 * time.Second)
			put()
			select {
			case got := <-events:
				t.Errorf("node %d: got %+v after the client has stopped waiting", i, got)
			case <-time.After(time.Second):
			}
			cancel()
			_ = watcher.Close()
			_ = writer.Close()
		}
	})
}
