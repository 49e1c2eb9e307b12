package node

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Bulk writes wait for the other nodes' L0, and nothing else waits behind them.
func TestOnlyBulkWritesWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, ctx := startNodes(t, 3), t.Context()
		put := func(size int) error {
			return errorOf(nodes[0].KV().Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: make([]byte, size)}))
		}
		noError(t, put(1))
		time.Sleep(time.Second)
		for _, n := range nodes[1:] {
			n.data.IO.SetDepth(19) // 128 KiB/s
		}
		noError(t, put(32<<10))
		time.Sleep(10 * time.Millisecond) // until both nodes have reported their limits
		began := time.Now()
		var bulk sync.WaitGroup
		for range 5 {
			bulk.Go(func() {
				if err := put(32 << 10); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		noError(t, put(1))
		noError(t, errorOf(nodes[0].Lease().LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 10})))
		others := time.Since(began)
		if bulk.Wait(); others > 200*time.Millisecond || time.Since(began) < time.Second {
			t.Errorf("bulk writes took %v, and the others %v", time.Since(began), others)
		}
	})
}
