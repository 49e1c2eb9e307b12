package rangefeed

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/diskio"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/pontoon-kv/pontoon/watch"
)

// coldFeeds wait for the disk in every lookup.
type coldFeeds struct {
	Feeds
	lookups atomic.Int64
}

func (f *coldFeeds) Previous(ctx context.Context, id ids.RangeID, key []byte, rev ids.Revision) (*watch.Event, error) {
	f.lookups.Add(1)
	time.Sleep(coldWait * 3 / 5)
	return f.Feeds.Previous(ctx, id, key, rev)
}

// TestColdPrevious: history makes no cold lookups, and a live response overlaps them and waits only briefly.
func TestColdPrevious(t *testing.T) {
	const keys = 100
	bubble(t, func(c *fakeCluster) {
		n, d, ctx := c.nodes[1], c.Ranges()[0], context.Background()
		for i := range 2 * keys {
			n.Put(t, fmt.Sprint("a", i%keys), "v")
		}
		time.Sleep(time.Second)
		disk, feeds := diskread.Gate{IO: diskio.New(), Pool: &diskread.Pool{}}, &coldFeeds{Feeds: n.feeds}
		defer disk.Close()
		client, err := router.New(router.Config{Node: 1, Caller: clienttest.Anonymous},
			router.Deps{Ranges: n, Sender: n, Directory: c.Cluster, Sequencer: n.Sequencer(), Memory: n.Memory, Disk: disk})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		n.feeds.source.client, n.feeds.source.feeds = client, feeds
		disk.IO.ObserveRead(time.Second)

		var events []*watch.Event
		for _, id := range []ids.NodeID{1, 4} {
			events = nil
			err := c.nodes[id].feeds.source.VersionsOf(ctx, watch.RangeRead{Range: d, Span: ids.UserSpace}, c.Current()-keys, c.Current(), true,
				func(ev *watch.Event) bool { events = append(events, ev); return true })
			if err != nil || len(events) != keys || feeds.lookups.Load() != 0 {
				t.Fatalf("history on node %d: %d events, %d lookups, %v", id, len(events), feeds.lookups.Load(), err)
			}
		}

		began, supplied := time.Now(), 0
		live, _ := c.encodeAll(events...)
		if took := time.Since(began); took > coldWait {
			t.Errorf("the response waited for %v", took)
		}
		for _, ev := range live {
			prev := ev.Prev
			if prev != nil {
				supplied++
			} else {
				prev, err = c.nodes[4].feeds.source.Previous(ctx, d, ev.Key, ev.Rev)
			}
			if err != nil || prev == nil || prev.Rev != ev.Rev-keys {
				t.Errorf("revision %d has the previous version %v, %v", ev.Rev, prev, err)
			}
		}
		if supplied < 10 || supplied == keys {
			t.Errorf("%d of %d previous versions were supplied", supplied, keys)
		}
	})
}
