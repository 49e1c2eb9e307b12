package sim

// This file has the mode "linked" of TestSwarm (placement/balancer/linked.go).

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// gatheredWithin allows for the backoff of steps that a storm has failed.
const gatheredWithin = 5 * time.Minute

// linkedMergeAfter is long enough for a link to be found before small ranges would merge anyway.
const linkedMergeAfter = 20 * time.Second

// prepareLinked starts with one range, because no link extends across the boundaries of initial splits.
func prepareLinked(s *swarm) {
	s.opt.Nodes, s.opt.Splits = 6, -1
	s.use("linked")
}

// gatherLinked spreads the keys over several ranges and nodes, and links them with Txns. A storm meets the moves
// and merges that follow, which must end with one range all the same.
func (r *swarmRun) gatherLinked() {
	txns := newSideLoads(r.c)
	defer txns.stop()
	txns.every(400*time.Millisecond, r.linkDistantKeys)
	const pieces = 3
	for i := 1; i < pieces; i++ {
		key := swarmKey(i * swarmKeys / pieces)
		r.splitTemporarily(key)
		r.c.Move(1, key, r.rng.Uint64())
	}
	linked := r.c.explains(&pontoonpb.PlanQuery{RangeId: uint64(ids.FirstUserRange)}, "the ranges merge on")
	r.expect(linkedMergeAfter, "the ranges are linked", func(context.Context) error { return linked() })

	r.faults &^= Splits // an operator's boundaries would stay
	time.Sleep(linkedMergeAfter - 3*time.Second)
	r.sleepUpTo(6 * time.Second)
	r.storm()
	r.expect(gatheredWithin, "linked ranges merge", func(context.Context) error {
		if ranges := r.userRangeIDs(); len(ranges) > 1 {
			return fmt.Errorf("there are still the ranges %v", ranges)
		}
		return nil
	})
}

// linkDistantKeys sends Txns that each write a key in the first and in the last third of the keys.
func (r *swarmRun) linkDistantKeys(ctx context.Context, n *Node, rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r.sendAtOnce(ctx, n, 3, func() any {
		low := r.newPut(swarmKey(rng.IntN(swarmKeys/3)), 0)
		high := r.newPut(swarmKey(swarmKeys-1-rng.IntN(swarmKeys/3)), 0)
		return &pb.TxnRequest{Success: []*pb.RequestOp{asRequestOp(low), asRequestOp(high)}}
	})
}
