package rangefeed

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/watch"
)

// TestPastBesideLateReplica: another node's feed is ahead of the local replica. The history is read from a
// node that has applied it.
func TestPastBesideLateReplica(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, d := c.nodes[2], c.Ranges()[0]
		c.Lag = time.Hour
		n.feeds.refuse = &ids.UnavailableError{Range: d.ID, Reason: "it waits for a snapshot"}
		rev := ids.Revision(c.nodes[1].Put(t, "a", "1"))
		_, _, sub := n.subscribe(t, "a")
		defer sub.Cancel()
		n.feeds.refuse = nil // a replica waits for the index before it checks whether it can serve
		past := 0
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		err := n.feeds.source.Versions(ctx, d, ids.UserSpace, rev-1, rev, sub.Index,
			func(*watch.Event) bool { past++; return true })
		if err != nil || past != 1 {
			t.Errorf("%d versions, %v", past, err)
		}
	})
}

// TestClaimThatIsLost: a leader has claimed an entry and died with it. The local replicas do not count as
// behind because of that.
func TestClaimThatIsLost(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, d := c.nodes[2], c.Ranges()[0]
		rev := c.nodes[1].Put(t, "a", "1")
		_, s, sub := n.subscribe(t, "a")
		defer sub.Cancel()
		lost := rangegroup.Claim{Revision: ids.Revision(rev), Index: uint64(rev) + 1,
			Generation: d.Generation}
		n.feeds.source.claimed(&router.Claimed{Range: d, By: 1, Claim: lost}, func(watch.Claim) {})
		time.Sleep(1500 * time.Millisecond) // there is no leader
		c.Lead(d.ID, 3)
		for range 20 {
			time.Sleep(100 * time.Millisecond)
			n.resolve([]*ids.Descriptor{d})
		}
		if _, _, over, _ := s.state(); over != nil {
			t.Errorf("ended: %v", over)
		}
	})
}
