package router_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestRemoteGetCosts counts the calls and allocations of all nodes for a wave of gets, and the goroutines that it wakes
// on the clients' node.
func TestRemoteGetCosts(t *testing.T) {
	const wave, runs = 200, 10
	for _, tc := range []struct {
		keys                        int
		follower                    bool
		calls, wakeups, allocations float64 // per get
	}{{wave, false, 0.01, 0.07, 12}, {wave, true, 0.02, 0.07, 12}, {1, false, 0.01, 0.07, 4}} {
		runGets(t, func(c *clienttest.Cluster) {
			n, requests := c.Nodes[outsideNode], make([]*pb.RangeRequest, wave)
			if tc.follower {
				n.Meter.SetNear(outsideNode, followerNode)
			}
			for i := range requests {
				key := fmt.Sprint("k", i%tc.keys)
				c.Nodes[leaderNode].Put(t, key, "value")
				requests[i] = get(key)
			}
			var wg sync.WaitGroup
			var woken atomic.Int64
			run := func(f func()) { woken.Add(1); go f() }
			done := func(resp *pb.RangeResponse) {
				if resp == nil {
					t.Error("a get has left its batch")
				}
				wg.Done()
			}
			send := func() {
				release, gets := holdClaims(c.Nodes[leaderNode]), make([]router.Get, wave)
				wg.Add(wave)
				for i := range gets {
					if gets[i].Run, gets[i].Done = run, done; !gets[i].Begin(context.Background(), n.Client, requests[i]) {
						done(nil)
					}
				}
				synctest.Wait()
				release()
				wg.Wait()
			}
			sent := func() int {
				return n.Calls(router.CallGets) + c.Nodes[followerNode].Calls(router.CallConfirm)
			}
			allocations, before := testing.AllocsPerRun(runs, send)/wave, sent()
			woken.Store(0)
			send()
			calls, wakeups, report := float64(sent()-before)/wave, float64(woken.Load())/wave, t.Logf
			if calls > tc.calls || wakeups > tc.wakeups || allocations > tc.allocations && !invariants.Enabled {
				report = t.Errorf
			}
			report("%.3f calls, %.3f wake-ups and %.1f allocations per get; limits: %+v", calls, wakeups, allocations, tc)
		})
	}
}

// BenchmarkRemoteGets measures what a get of a range without a local replica costs both nodes, apart from the network and
// the storage engine.
func BenchmarkRemoteGets(b *testing.B) {
	const wave = 64
	c := clienttest.New(b, 4)
	defer c.Close()
	n := c.Nodes[outsideNode]
	n.Client.Learn(c.Ranges()...)
	requests := make([]*pb.RangeRequest, wave)
	for i := range requests {
		key := fmt.Sprintf("/load/%010d", i)
		c.Nodes[leaderNode].Put(b, key, strings.Repeat("v", 256))
		requests[i] = get(key)
	}
	var wg sync.WaitGroup
	done := func(resp *pb.RangeResponse) {
		if len(resp.GetKvs()) != 1 {
			b.Errorf("a get returned %v", resp)
		}
		wg.Done()
	}
	b.ReportAllocs()
	b.ResetTimer()
	for left := b.N; left > 0; left -= wave {
		gets := make([]router.Get, min(left, wave))
		wg.Add(len(gets))
		for i := range gets {
			gets[i].Done = done
			if !gets[i].Begin(context.Background(), n.Client, requests[i]) {
				done(nil)
			}
		}
		wg.Wait()
	}
}
