package sim

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestFloodWithoutQuorum: one client floods a range without quorum with every kind of request, through a node that lacks
// the range. Its other requests, its keep-alives and the operator get through.
func TestFloodWithoutQuorum(t *testing.T) {
	threshold.Set("inflight.lightLoad", 4) // so that few callers make a flood
	t.Cleanup(threshold.Reset)
	withLeaseRig(t, func(t *testing.T, r *leaseRig) {
		r.moveAside()
		defer r.renew(r.ctx, 1, r.lease(0, 5, "b/renewed"))()
		requests := func(prefix string, i int) []clientv3.Op {
			key := fmt.Sprint(prefix, "/", i)
			both := func(a, b clientv3.Op) clientv3.Op { return clientv3.OpTxn(nil, []clientv3.Op{a, b}, nil) }
			return []clientv3.Op{
				clientv3.OpPut(key, ""), clientv3.OpGet(key), clientv3.OpGet(key, clientv3.WithPrefix()),
				both(clientv3.OpPut("a/"+key, ""), clientv3.OpPut(key, "")), both(clientv3.OpGet("a/"+key), clientv3.OpGet(key)),
			}
		}
		r.expectKeys(time.Second, "", 1) // caches all ranges
		r.failAside()
		ctx, cancel := context.WithCancel(r.ctx)
		var flood sync.WaitGroup
		defer flood.Wait()
		defer cancel()
		for i := range 20 {
			for _, op := range requests("m", i) {
				flood.Go(func() {
					for clock.Sleep(ctx, time.Millisecond) {
						_, _ = r.cl.Do(ctx, op)
					}
				})
			}
		}
		time.Sleep(5 * time.Second) // transactions that were admitted before the failure was detected
		for i := range 10 {
			for kind, op := range requests("z", i) {
				begun := time.Now()
				if _, err := r.cl.Do(ctx, op); err != nil || time.Since(begun) > 300*time.Millisecond {
					t.Fatalf("request %d of round %d took %v: %v", kind, i, time.Since(begun), err)
				}
			}
			time.Sleep(700 * time.Millisecond)
		}
		r.must(errorOf(r.Node(1).Process().Admin().Overview(auth.AsNode(ctx), &pontoonpb.OverviewRequest{})))
		r.expectKeys(time.Second, "b/renewed", 1)
	})
}
