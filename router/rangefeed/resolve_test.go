package rangefeed

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router/rangeclient"
	"github.com/pontoon-kv/pontoon/router/rangeclient/clienttest"
	"github.com/pontoon-kv/pontoon/watch"
)

// claim returns the leader's response for a range, once the node has found the leader.
func (n *fakeNode) claim(t *testing.T, d *ids.Descriptor) *rangeclient.Claimed {
	if _, err := n.Client.Locate(context.Background(), ids.UserSpace); err != nil {
		t.Fatal(err)
	}
	claims := make(chan *rangeclient.Claimed, 2)
	ask := func() *rangeclient.Claimed {
		n.Client.Claims([]*ids.Descriptor{d}, func(c *rangeclient.Claimed) { claims <- c })
		return <-claims
	}
	ask()
	return ask()
}

// TestSettleOfOtherGeneration: a claim from before a split arrives while the left half settles its locks. The result
// says nothing about the locks of the right half.
func TestSettleOfOtherGeneration(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, undecided := c.nodes[1], make(chan struct{})
		defer close(undecided)
		locked := ids.Revision(n.Put(t, "a", "1"))
		n.Put(t, "a", "2")
		c.LockKey("a7", locked, undecided)
		whole := n.claim(t, c.Ranges()[0])
		c.Split("a5")
		c.LockKey("a", locked, clienttest.Soon(10*time.Millisecond))
		left := n.claim(t, c.Ranges()[0])
		if whole.Err != nil || left.Err != nil {
			t.Fatal(whole.Err, left.Err)
		}
		got := make(chan watch.Claim, 1)
		n.feeds.source.claimed(left, func(watch.Claim) {})
		n.feeds.source.claimed(whole, func(c watch.Claim) { got <- c })
		if claim := <-got; claim.Revision != locked {
			t.Errorf("got %+v, want revision %d", claim, locked)
		}
	})
}

// TestClaimNamesRequestedSpan: Settle and withoutLeader work on Claimed.Range, so that must not be a narrower
// descriptor from the cache.
func TestClaimNamesRequestedSpan(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		whole := c.Ranges()[0]
		c.Split("a5")
		if got := c.nodes[2].claim(t, whole); got.Err == nil || !got.Range.Span.Covers(whole.Span) {
			t.Errorf("got %v, %v, want an error for %v", got.Range, got.Err, whole)
		}
	})
}
