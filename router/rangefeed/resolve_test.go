package rangefeed

import (
	"context"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/deleting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	"github.com/pontoon-kv/pontoon/watch"
)

// claim returns the leader's response for a range, once the node has found the leader.
func (n *fakeNode) claim(t *testing.T, d *ids.Descriptor) *router.Claimed {
	if _, err := n.Client.Locate(context.Background(), ids.UserSpace); err != nil {
		t.Fatal(err)
	}
	claims := make(chan *router.Claimed, 2)
	ask := func() *router.Claimed {
		n.Client.Claims([]*ids.Descriptor{d}, func(c *router.Claimed) { claims <- c })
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

// TestClaimDuringDeletion: a deletion holds back its own keys, and the claim for the whole range, on which backups
// rely. The Settle of another lock does not change that.
func TestClaimDuringDeletion(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, deleted := c.nodes[1], ids.UserSpan([]byte("a1"), []byte("a2"))
		first, second := ids.Revision(n.Put(t, "a", "1")), ids.Revision(n.Put(t, "a", "2"))
		n.Put(t, "a", "3")
		c.LockKey("a7", second, clienttest.Soon(10*time.Millisecond))
		during, after := n.claim(t, c.Ranges()[0]), n.claim(t, c.Ranges()[0])
		during.Claim.Locked = append(during.Claim.Locked, rangegroup.LockedSpan{Span: deleted, CommitAfter: first, Deleting: true})
		resolve := func(cl *router.Claimed) watch.Claim {
			got := make(chan watch.Claim, 1)
			n.feeds.source.claimed(cl, func(c watch.Claim) { got <- c })
			return <-got
		}
		got := resolve(during)
		if got.Revision != first || got.Deleting.Final(deleted) != first || got.Deleting.Final(ids.UserSpan([]byte("a7"), nil)) != second {
			t.Errorf("claims %d for the range, and %+v", got.Revision, got.Deleting)
		}
		resolve(after)
		if got := resolve(after); got.Revision != second {
			t.Errorf("a Settle that left out the deletion claims %d for the range, want %d", got.Revision, second)
		}
	})
}

// TestClaimWithStuckLock: once a Settle is overdue, claims cover the other keys without waiting, and later locks are
// still settled.
func TestClaimWithStuckLock(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		n, d, undecided := c.nodes[4], c.Ranges()[:1], make(chan struct{})
		defer close(undecided)
		n.claim(t, d[0])
		bound := ids.Revision(n.Put(t, "a", "1"))
		c.LockKey("a7", bound, undecided)
		n.Put(t, "a", "2")
		n.resolve(d)
		n.resolve(d)
		for range 20 {
			c.LockKey("a3", 0, nil)
			rev := ids.Revision(n.Put(t, "a", "3"))
			claims, took := n.resolve(d)
			got := claims[d[0].ID]
			if got.Revision != bound || got.Deleting == nil || took > time.Millisecond {
				t.Fatalf("got %+v after %v", got, took)
			}
			for key, want := range map[string]ids.Revision{"a": rev, "a3": rev - 1, "a7": bound} {
				if final := got.Deleting.Final(ids.UserSpan([]byte(key), nil)); final != want {
					t.Fatalf("%s is final up to %d, want %d", key, final, want)
				}
			}
			if locks := got.Deleting.Locks; locks[0].Cause != deleting.SlowTxn || locks[1].Cause != deleting.RecentTxn {
				t.Fatalf("got the locks %+v", locks)
			}
			time.Sleep(time.Second)
		}
	})
}
