package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// remaining returns the seconds that are left of a lease.
func (c *Cluster) remaining(lease int64) (ttl int64) {
	c.Eventually(time.Minute, "the lease is looked up", func() error {
		resp, err := c.Node(c.Size()).Lease().LeaseTimeToLive(context.Background(), &pb.LeaseTimeToLiveRequest{ID: lease})
		ttl = resp.GetTTL()
		return err
	})
	return ttl
}

// moveLeaseLeader transfers the leadership of the first lease range, and returns as soon as it has moved.
func (c *Cluster) moveLeaseLeader(rng *rand.Rand) {
	from := c.Leader(ids.SystemRange)
	for c.Leader(ids.SystemRange) == from || c.Leader(ids.SystemRange) == 0 {
		c.Transfer(ids.SystemRange, 1+rng.IntN(c.Size()))
		time.Sleep(200 * time.Microsecond)
	}
}

// TestLeaseTimeSurvivesPlannedMoves: a TTL never starts over, although clients look at it all the time and one move
// follows another at once.
func TestLeaseTimeSurvivesPlannedMoves(t *testing.T) { seeds(t, testLeaseTimeSurvivesPlannedMoves) }

func testLeaseTimeSurvivesPlannedMoves(t *testing.T, seed uint64) {
	const ttl, middle = 3600, 1 << 62
	c := New(t, Options{Seed: seed, Nodes: 6, Drift: -1, Policy: node.LeadersSpread, Configure: manualPlacement})
	n, rng, leases := c.Node(6), rand.New(rand.NewPCG(seed, 0)), []int64{middle - 1, middle}
	begun := time.Now()
	for _, id := range leases {
		c.grantWithKey(id, ttl)
	}
	time.Sleep(5 * time.Second)
	leader := func() int { return c.Leader(ids.SystemRange) }
	for _, move := range []struct {
		name string
		do   func()
	}{
		{"transfers", func() {
			for range 5 {
				c.moveLeaseLeader(rng)
			}
		}},
		{"transfer and split", func() {
			c.moveLeaseLeader(rng)
			c.Eventually(5*time.Second, "split", func() error { return splitLeases(n, middle) })
		}},
		{"transfer and merge", func() {
			c.moveLeaseLeader(rng)
			c.Eventually(20*time.Second, "merge", func() error {
				ds := leaseRanges(n)
				moveToward(n, ds[1], replicaNodes(ds[0]))
				return mergeLeases(n, ds[0], ds[1])
			})
		}},
		{"restart", func() {
			stopping := leader()
			c.must(c.Node(stopping).Stop())
			c.Restart(stopping)
			c.AwaitReady(readyWithin)
		}},
		{"decommission", func() {
			leaving := c.Node(leader())
			c.SetState(6, leaving.Index(), pontoonpb.NodeState_NODE_LEAVING)
			for slices.Contains(replicaNodes(leaseRanges(n)[0]), leaving.id) && time.Since(begun) < 5*time.Minute {
				time.Sleep(100 * time.Millisecond)
			}
		}},
	} {
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for _, through := range c.all() {
			wg.Go(func() {
				for i := 0; ctx.Err() == nil; i++ {
					_, _ = through.Lease().LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: leases[i%2]})
					time.Sleep(5 * time.Millisecond)
				}
			})
		}
		move.do()
		time.Sleep(100 * time.Millisecond)
		cancel()
		wg.Wait()
		for _, id := range leases {
			// The timers stand still during a move.
			if got, want := c.remaining(id), ttl-int64(time.Since(begun)/time.Second); got < want-1 || got > want+2 {
				t.Fatalf("after %s, %d s are left of lease %x, want %d", move.name, got, id, want)
			}
		}
	}
}

// TestLeaseCheckpoints: after a failure, a TTL continues from its checkpoint, unless the lease was renewed since.
func TestLeaseCheckpoints(t *testing.T) { seeds(t, testLeaseCheckpoints) }

func testLeaseCheckpoints(t *testing.T, seed uint64) {
	const ttl, interval, abandoned, renewed = 600, 4, 1, 2
	c := New(t, Options{Seed: seed, Nodes: 5, Drift: -1, Configure: func(_ int, cfg *node.Config) {
		cfg.LeaseCheckpointInterval = interval * time.Second
	}})
	failLeader := func() {
		leader := c.Leader(ids.SystemRange)
		c.PowerOff(leader)
		c.Restart(leader)
		c.AwaitReady(readyWithin)
	}
	c.grantWithKey(abandoned, ttl)
	c.grantWithKey(renewed, ttl)
	time.Sleep(4 * interval * time.Second)

	stream, err := c.Node(5).KeepAlive(t.Context())
	c.must(err)
	c.must(stream.Send(&pb.LeaseKeepAliveRequest{ID: renewed}))
	c.must(errorOf(stream.Recv()))
	before := c.remaining(abandoned)
	failed := time.Now()
	failLeader()
	restarted := func() int64 { return ttl - int64(time.Since(failed)/time.Second) - 1 }
	if got := c.remaining(abandoned); got < restarted()-(ttl-before) || got > before+interval+2 {
		t.Errorf("%d s were left before the failure, and %d after it", before, got)
	}
	if got := c.remaining(renewed); got < restarted() {
		t.Errorf("%d s are left of the renewed lease, want the full TTL", got)
	}
}
