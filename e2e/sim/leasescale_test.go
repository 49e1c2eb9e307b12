package sim

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// expiredLeases returns how many leases have expired, and how many nodes have revoked some.
func expiredLeases(metrics []*prometheus.Registry) (leases, nodes int) {
	for _, reg := range metrics {
		families, _ := reg.Gather()
		for _, f := range families {
			if n := int(f.Metric[0].GetCounter().GetValue()); f.GetName() == "pontoon_lease_expired_total" && n > 0 {
				leases, nodes = leases+n, nodes+1
			}
		}
	}
	return leases, nodes
}

// grantMany grants leases with generated IDs through all nodes, so that all expire within a second after deadline.
func (c *Cluster) grantMany(leases int, deadline time.Time) {
	var wg sync.WaitGroup
	var granted atomic.Int64
	for i := range 100 * c.Size() {
		wg.Go(func() {
			for granted.Add(1) <= int64(leases) {
				req := &pb.LeaseGrantRequest{TTL: int64(time.Until(deadline)/time.Second) + 1}
				if _, err := c.Node(i%c.Size()+1).Lease().LeaseGrant(context.Background(), req); err != nil {
					c.t.Errorf("grant: %v", err)
					return
				}
			}
		})
	}
	wg.Wait()
}

// TestLeaseExpiryScales: placement splits and spreads the leases, so a mass expiry is many times faster than one
// range's 2,000 a second. No lease expires early, and puts continue.
func TestLeaseExpiryScales(t *testing.T) {
	longtest.Skip(t)
	seeds(t, testLeaseExpiryScales)
}

func testLeaseExpiryScales(t *testing.T, seed uint64) {
	nodes, leases, splitLoad, wait, wantRate := 5, 12_000, 600.0, 25*time.Second, 4000.0
	if *full {
		nodes, leases, splitLoad, wait, wantRate = 20, 400_000, 0, 60*time.Second, 20_000 // the default threshold
	}
	metrics := make([]*prometheus.Registry, nodes)
	c := New(t, Options{
		Seed: seed, Nodes: nodes, Drift: -1, Policy: node.LeadersSpread, Delay: 100 * time.Microsecond, Jitter: 50 * time.Microsecond,
		Configure: func(i int, cfg *node.Config) {
			metrics[i-1] = prometheus.NewRegistry()
			cfg.Registerer, cfg.Balance.SplitLoad = metrics[i-1], splitLoad
		},
	})
	time.Sleep(3 * time.Second) // until the nodes know that they may batch grants
	deadline := time.Now().Add(wait)
	c.grantMany(leases, deadline)
	time.Sleep(time.Until(deadline) - time.Second)
	list, err := c.Node(nodes).Lease().LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
	c.must(err)
	time.Sleep(time.Until(deadline))
	if early, _ := expiredLeases(metrics); early > 0 || len(list.Leases) != leases {
		t.Fatalf("%d leases expired early, and %d of %d were listed", early, len(list.Leases), leases)
	}
	ranges := len(leaseRanges(c.Node(1)))
	var slowest time.Duration
	expired, working := 0, 0
	for ; expired < leases && time.Since(deadline) < time.Minute; expired, working = expiredLeases(metrics) {
		for i := range 10 {
			begun := time.Now()
			mustPut(t, c, i%nodes+1, Key(i), "v")
			slowest = max(slowest, time.Since(begun))
			time.Sleep(20 * time.Millisecond)
		}
	}
	// The metric counts a lease twice if its range changes its leader meanwhile.
	c.Eventually(time.Minute, "all leases are gone", func() error {
		list, err := c.Node(1).Lease().LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
		if left := len(list.GetLeases()); left > 0 {
			return fmt.Errorf("%d are left", left)
		}
		return err
	})
	rate := float64(leases) / time.Since(deadline).Seconds()
	t.Logf("%d leases in %d ranges expired at %.0f/s on %d of %d nodes; the slowest put took %v",
		leases, ranges, rate, working, nodes, slowest)
	if rate < wantRate || working < 2 || slowest > 200*time.Millisecond {
		t.Errorf("want %.0f/s on several nodes, and puts within 200 ms", wantRate)
	}
}
