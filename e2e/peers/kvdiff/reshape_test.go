package kvdiff

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/peers/requests"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestSameWhileRangesChange is TestSameAsEtcd with more nodes than replicas, while ranges split and merge.
func TestSameWhileRangesChange(t *testing.T) {
	longtest.Skip(t)
	r := newRun(t, longtest.NextSeed(t))
	r.options.nodes = 5
	nodes := startNodes(t, r.options)
	for _, n := range nodes {
		r.nodes = append(r.nodes, servicesOf(n))
	}
	var changing sync.WaitGroup
	defer changing.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	changing.Go(func() {
		g, merges := &requests.Generator{Rand: rand.New(rand.NewPCG(r.seed, 2))}, 0
		for clock.Sleep(ctx, 50*time.Millisecond) {
			admin := nodes[g.IntN(len(nodes))].Admin()
			split, err := admin.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: g.Key()})
			if err != nil || len(split.After) <= len(split.Before) || !clock.Sleep(ctx, 50*time.Millisecond) {
				continue
			}
			if _, err := admin.RangeMerge(ctx, &pontoonpb.RangeMergeRequest{RangeId: split.After[0].Id}); err == nil {
				merges++
			}
		}
		if t.Logf("%d ranges were split and merged", merges); merges == 0 {
			t.Error("the ranges did not change")
		}
	})
	r.do(runs(*opsFlag))
}
