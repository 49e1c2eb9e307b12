package sim

// This file has the mode "recut" of TestSwarm (placement/balancer/recut.go).

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// recutStepWithin allows for leaders to spread, for their load to become steady, and for several rounds of sampling.
const recutStepWithin = 2 * time.Minute

// prepareRecut starts with one range, because a recut keeps the boundaries of initial splits.
func prepareRecut(s *swarm) {
	s.opt.Nodes, s.opt.Splits, s.opt.Policy = 4, -1, node.LeadersSpread
	s.opt.Delay, s.opt.Jitter = s.opt.Delay/5, s.opt.Jitter/5 // slow links would throttle spreadCostlyTxns
	s.use("recut")
}

// setRecutThresholds makes a light load enough for a recut.
func setRecutThresholds() {
	threshold.Set("balancer.capacityMin", 1)
	threshold.Set("balancer.batchMin", 0)
	threshold.Set("balancer.saturatedSeconds", 2)
	threshold.Set("rangegroup.samplesPerPiece", 2)
	threshold.Set("agent.sampleSeconds", 5) // a shorter window has too few samples for all keys of a recut
}

// modelLeaderCPUs saturates a node that leads a user's range, while busy has a cluster.
func modelLeaderCPUs(i int, cfg *node.Config, busy *atomic.Pointer[Cluster]) {
	const idle, saturated = 0.1, 0.8
	cfg.CPUs = func() (used, cpus float64) {
		if c := busy.Load(); c != nil && userRangesLedBy(c, i) > 0 {
			return saturated, 1
		}
		return idle, 1
	}
}

// interruptRecut spreads an even load over one range per node, and adds a node. No range has enough of the load to be
// divided, so only a recut can occupy that node. A storm meets its splits, moves or merges, or their result.
func (r *swarmRun) interruptRecut() {
	// Each move for a hot node restarts the recut's wait for a steady load, and the lowered thresholds make them frequent.
	r.pauseRelief(true)
	pieces := r.opt.Nodes
	for i := 1; i < pieces; i++ {
		r.splitTemporarily(swarmKey(i * swarmKeys / pieces))
	}
	time.Sleep(5 * time.Second) // the planner must have counted the nodes before one joins
	r.c.Join()
	for range 4 {
		r.every(400*time.Millisecond, r.spreadCostlyTxns)
	}
	r.busy.Store(r.c)
	defer r.busy.Store(nil)

	before := r.userRangeIDs()
	r.expect(recutStepWithin, "the balancer splits a busy range", func(context.Context) error {
		if now := r.userRangeIDs(); slices.Equal(now, before) {
			return fmt.Errorf("the ranges are still %v", now)
		}
		return nil
	})
	r.pauseRelief(false)
	if r.opt.Seed%2 == 1 { // otherwise the storm may end the recut before any merge
		r.awaitMergeOfAny(before)
	} else {
		r.sleepUpTo(5 * time.Second)
	}
	r.storm()
	time.Sleep(10 * time.Second) // the planner deals with what the storm has left of the recut
}

// pauseRelief pauses or resumes the moves off hot nodes.
func (r *swarmRun) pauseRelief(paused bool) {
	setting := fmt.Appendf(nil, `{"replicas": %d, "paused": {%q: %t}}`, r.opt.Replicas, balancer.Hot, paused)
	r.mustPutSetting("balance", setting)
}

// awaitMergeOfAny waits until one of some ranges has been absorbed by its left neighbor.
func (r *swarmRun) awaitMergeOfAny(ranges []ids.RangeID) {
	r.expect(recutStepWithin, "the balancer removes an old boundary", func(context.Context) error {
		now := r.userRangeIDs()
		absorbed := func(id ids.RangeID) bool { return !slices.Contains(now, id) }
		if !slices.ContainsFunc(ranges, absorbed) {
			return fmt.Errorf("the ranges %v still include all of %v", now, ranges)
		}
		return nil
	})
}

// splitTemporarily adds a boundary that the balancer may remove.
func (r *swarmRun) splitTemporarily(key string) {
	request := &pontoonpb.RangeSplitRequest{Key: []byte(key), Temporary: true}
	r.expect(servedWithin, "a range begins at "+key, func(ctx context.Context) error {
		return r.anyNode().run(func(p *node.Node) error {
			return errorOf(p.Admin().RangeSplit(auth.AsNode(ctx), request))
		})
	})
}

// userRangeIDs returns the IDs of the ranges with users' keys, in ascending order.
func (r *swarmRun) userRangeIDs() (all []ids.RangeID) {
	for _, d := range r.c.raft.ranges() {
		if d.ID != ids.PlacementRange && ids.UserSpace.Covers(d.Span) {
			all = append(all, d.ID)
		}
	}
	return all
}

// spreadCostlyTxns sends Txns of single keys. Most delete absent keys, which offers a leader many split keys without making
// lists longer.
func (r *swarmRun) spreadCostlyTxns(ctx context.Context, n *Node, rng *rand.Rand) {
	g := requestSource{r, rng}
	r.sendAtOnce(ctx, n, 6, func() any {
		key := g.key()
		if g.oneIn(4) {
			return costlyTxn(key, r.newPut(key, 0))
		}
		absent := fmt.Sprintf("%s-%02d", key, g.IntN(100))
		return costlyTxn(absent, &pb.DeleteRangeRequest{Key: []byte(absent)})
	})
}

// costlyTxn wraps a write of a key in comparisons that always hold. They count as load, but are cheap to simulate. That load
// must outweigh the other workloads: the balancer does not recut if much of it crosses the split keys, or is on leases.
func costlyTxn(key string, write any) *pb.TxnRequest {
	const comparisons = 24
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{asRequestOp(write)}}
	for range comparisons {
		txn.Compare = append(txn.Compare, &pb.Compare{
			Key: []byte(key), Target: pb.Compare_VERSION, Result: pb.Compare_LESS,
			TargetUnion: &pb.Compare_Version{Version: math.MaxInt64},
		})
	}
	return txn
}
