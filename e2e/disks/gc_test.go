package disks

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// collect compacts, and waits until each replica has removed a number of versions. It returns how long any node had a
// backlog, and the disk reads per version and replica. The leaders raise their floors at different times.
func (c *cluster) collect(versions int) (took time.Duration, reads float64) {
	const poll = 3 * time.Millisecond
	before, old := c.usage(), c.metric("gc_versions_total")
	c.compact()
	time.Sleep(1900 * time.Millisecond) // history stays for at least 2 s
	for end := time.Now().Add(20 * time.Second); c.metric("gc_versions_total") < old+float64(3*versions); time.Sleep(poll) {
		if time.Now().After(end) {
			c.t.Fatalf("collected %v of %d versions", c.metric("gc_versions_total")-old, 3*versions)
		}
		if c.metric("gc_backlog") > 0 {
			took += poll
		}
	}
	ops := c.usage().Since(before).Under("Collection.Run").Ops
	if took == 0 || ops == 0 {
		c.t.Fatalf("the collection was not observed: %d reads in %v", ops, took)
	}
	return took, float64(ops) / float64(3*versions)
}

// scatter changes n keys, evenly spread, with puts, deletes and cross-range transactions. It returns the number of
// versions that this makes garbage. Before, it collects all earlier garbage; afterwards, it empties the caches.
func (c *cluster) scatter(n int) (garbage int) {
	c.unlimited(func() {
		c.succeed(c.closed(1, 0, 1, c.put(always(hotKey))))
		c.compact()
		time.Sleep(15 * time.Second)
		var next atomic.Int64
		c.succeed(c.closed(16, 0, n/4, func(ctx context.Context) error {
			i := int(next.Add(1)-1) * c.keys / n
			put := func(quarter int) *pb.RequestOp {
				return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key(i + quarter*c.keys/4), Value: value()}}}
			}
			return errors.Join(errOf(c.kv().DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key(i)})),
				errOf(c.kv().Put(ctx, put(1).GetRequestPut())), errOf(c.kv().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put(2), put(3)}})))
		}))
		for i := 1; i <= c.nodes; i++ {
			c.restart(i) // which also flushes the new versions
		}
		time.Sleep(20 * time.Second)
	})
	return n / 4 * 5
}

// TestTargetCollection collects changes to 0.8% of the keys, after a restart.
func TestTargetCollection(t *testing.T) {
	measured(t, setup{}, func(c *cluster) {
		versions := c.scatter(c.keys / 128)
		took, reads := c.collect(versions)
		atLeast(c.t, "versions per second and node", int(float64(versions)/took.Seconds()), 5000)
		atMost(c.t, "reads per version", reads, 0.15)
		c.t.Log("lookups:", c.metric("gc_lookups_total"))
	})
}

// TestTargetCollectionKeepsUp updates cold keys in a closed loop, and compacts every two seconds.
func TestTargetCollectionKeepsUp(t *testing.T) {
	measured(t, setup{}, func(c *cluster) {
		old, due := c.metric("gc_versions_total"), 0
		for round := range 6 {
			updates := c.closed(32, 2*time.Second, 0, c.put(c.anyKey))
			if c.compact(); round < 3 { // history stays for 2 s, and the floor rises at most every 2 s
				due += updates.count() - updates.failed
			}
			c.t.Logf("updates: %v; collections pending: %v", updates, c.metric("gc_backlog"))
		}
		atLeast(c.t, "versions collected per node", int(c.metric("gc_versions_total")-old)/3, due)
	})
}
