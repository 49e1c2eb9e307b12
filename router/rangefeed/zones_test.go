package rangefeed

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/watch"
)

// Node 4 shares a zone with node 2, which follows node 1.
func TestFeedStaysInItsZone(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n := c.nodes[4]
		n.Meter.SetNear(2, 4)
		d, sink, sub := n.subscribe(t, "a")
		defer sub.Cancel()
		c.nodes[2].feeds.led(d.ID, 3)
		c.nodes[3].Put(t, "a", "1")
		time.Sleep(3 * feedStay)
		if events, _, over, _ := sink.state(); len(events) != 1 || over != nil || c.nodes[2].feeds.count() != 1 {
			t.Errorf("%d events, ended by %v; the follower has %d feeds", len(events), over, c.nodes[2].feeds.count())
		}
		if node := n.feeds.source.HistoryNode(d); node != 2 {
			t.Errorf("history comes from node %v", node)
		}
	})
}

func TestHistoryAvoidsLaggingFollower(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, d := c.nodes[4], c.Ranges()[0]
		n.Meter.SetNear(2, 4)
		c.Lag = time.Hour
		rev := ids.Revision(n.Put(t, "a", "1"))
		for _, limit := range []time.Duration{150 * time.Millisecond, 0} {
			begun, events := time.Now(), 0
			err := n.feeds.source.Versions(context.Background(), d, ids.UserSpace, rev-1, rev, uint64(rev),
				func(*watch.Event) bool { events++; return true })
			if took := time.Since(begun); err != nil || events != 1 || took > limit {
				t.Errorf("%d events and error %v after %v, want one within %v", events, err, took, limit)
			}
		}
	})
}
