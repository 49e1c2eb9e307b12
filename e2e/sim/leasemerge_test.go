package sim

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// A follower can apply a merge before the leader does. Lease requests must not fail because of that.
func TestLeaseRequestsSurviveMerges(t *testing.T) {
	bubble(t, leaseRequestsSurviveMerges)
}

func leaseRequestsSurviveMerges(t *testing.T) {
	const middle, slow = 1 << 62, 10 * time.Millisecond
	c := New(t, Options{Seed: 1, Nodes: 3, Splits: -1, Drift: -1, Policy: node.LeadersSpread})
	c.grantWithKey(middle+1, 600)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	var mu sync.Mutex
	var next, calls atomic.Int64
	failures := map[string]int{}
	note := func(what string, err error) {
		mu.Lock()
		defer mu.Unlock()
		if calls.Add(1); err != nil && ctx.Err() == nil {
			failures[what+": "+err.Error()]++
		}
	}
	for _, n := range c.all() {
		wg.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
				note("ttl", errorOf(n.Lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: middle + 1})))
			}
		})
		wg.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
				id := middle + 2 + next.Add(1)
				_, err := n.Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: 600})
				if note("grant", err); err == nil {
					note("revoke", errorOf(n.Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})))
				}
			}
		})
	}
	for range 5 {
		n := c.Node(1)
		c.Eventually(10*time.Second, "split", func() error { return splitLeases(n, middle) })
		time.Sleep(300 * time.Millisecond)
		ds := leaseRanges(n)
		leader := c.Leader(ds[0].ID)
		c.Transfer(ds[1].ID, leader%3+1)
		c.SlowDisk(leader, slow)
		time.Sleep(200 * time.Millisecond)
		c.Eventually(10*time.Second, "merge", func() error {
			ds := leaseRanges(n)
			if len(ds) == 1 {
				return nil
			}
			return mergeLeases(n, ds[0], ds[1])
		})
		time.Sleep(200 * time.Millisecond)
		c.SlowDisk(leader, 0)
	}
	cancel()
	wg.Wait()
	if len(failures) > 0 {
		t.Errorf("of %d calls, these failed: %v", calls.Load(), failures)
	}
}
