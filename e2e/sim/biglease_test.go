package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// fillLease grants a lease and attaches keys of one range, which it returns in order.
func (c *Cluster) fillLease(n, keyBytes int) (lease int64, keys [][]byte) {
	ctx := context.Background()
	granted, err := c.Node(1).Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 3600})
	c.must(err)
	for i := range n {
		keys = append(keys, fmt.Appendf(nil, "big/%07d%*s", i, keyBytes-11, ""))
	}
	for part := range slices.Chunk(keys, 128) {
		txn := &pb.TxnRequest{}
		for _, key := range part {
			put := &pb.PutRequest{Key: key, Lease: granted.ID}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		c.must(errorOf(c.Node(1).KV().Txn(ctx, txn)))
	}
	return granted.ID, keys
}

// TestLargeLease: a lease with several pages of keys is listed through every node. While it is revoked,
// other keys of its range are written, and its own keys are gone, even if the range's leader fails.
func TestLargeLease(t *testing.T) { seeds(t, testLargeLease) }

func testLargeLease(t *testing.T, seed uint64) {
	const others = 24
	n, keyBytes := 1200, 2000
	if *full {
		n, keyBytes = 200_000, 256
	}
	c := New(t, Options{Seed: seed, Nodes: 6, Policy: node.LeadersSpread})
	time.Sleep(3 * time.Second) // until the nodes know the features in force
	ctx, rng := t.Context(), rand.New(rand.NewPCG(seed, 0))
	lease, keys := c.fillLease(n, keyBytes)
	for _, through := range c.all() {
		got, err := through.Lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease, Keys: true})
		if c.must(err); !slices.EqualFunc(got.Keys, keys, bytes.Equal) {
			t.Fatalf("node %d lists %d keys, want %d in order", through.Index(), len(got.Keys), n)
		}
	}
	revoked, err := c.Node(6).Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease})
	c.must(err)

	// A read of the last key waits for the end of the deletion.
	var wg sync.WaitGroup
	deleting, deleted := context.WithCancel(ctx)
	wg.Go(func() {
		defer deleted()
		if got, err := c.Node(5).KV().Range(ctx, &pb.RangeRequest{Key: keys[n-1]}); err != nil || got.Count != 0 {
			t.Errorf("the last key after the revocation: %d found, error %v", got.GetCount(), err)
		}
	})
	var served atomic.Int64
	for i := range others {
		key := fmt.Appendf(nil, "big/%07d/other%d", rng.IntN(n), i)
		wg.Go(func() {
			if _, err := c.Node(i%6+1).KV().Put(ctx, &pb.PutRequest{Key: key}); err != nil {
				t.Errorf("put: %v", err)
			} else if deleting.Err() == nil {
				served.Add(1)
			}
		})
	}
	wg.Wait()
	if t.Logf("%d of %d puts were served during the deletion", served.Load(), others); served.Load() < others/2 {
		t.Error("want at least half")
	}
	c.checkDeletedAt(revoked.Header.Revision, n, 0)

	lease, keys = c.fillLease(n, keyBytes)
	revoked, err = c.Node(6).Lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease})
	c.must(err)
	c.must(errorOf(c.Node(6).KV().Put(ctx, &pb.PutRequest{Key: keys[n/10]}))) // it waits until that key is deleted
	leader := c.Leader(ids.FirstUserRange)
	c.Kill(leader)
	c.Restart(leader)
	c.AwaitReady(readyWithin)
	c.checkDeletedAt(revoked.Header.Revision, n, others)
	if got, err := c.Node(1).KV().Range(ctx, &pb.RangeRequest{Key: keys[n/10]}); err != nil || got.Count != 1 || got.Kvs[0].Version != 1 {
		t.Errorf("a key that was written again after the revocation: %d found, error %v", got.GetCount(), err)
	}
}

// checkDeletedAt checks that one revision has deleted some keys of fillLease's prefix, and left others.
func (c *Cluster) checkDeletedAt(revision int64, deleted, others int) {
	for at, want := range map[int64]int{revision - 1: deleted, revision: 0} {
		c.Eventually(time.Minute, "the keys are counted", func() error {
			got, err := c.Node(1).KV().Range(context.Background(), &pb.RangeRequest{
				Key: []byte("big/"), RangeEnd: []byte("big0"), Revision: at, CountOnly: true,
			})
			if err == nil && int(got.Count) != want+others {
				c.t.Errorf("%d keys at revision %d, want %d", got.Count, at, want+others)
			}
			return err
		})
	}
}
