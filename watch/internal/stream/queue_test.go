package stream

import (
	"math/rand/v2"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// TestYieldKeepsOrder: a turn never reorders the responses of one watch, replies, or anything around progress of the stream.
func TestYieldKeepsOrder(t *testing.T) {
	watchID := func(it item) int64 {
		if it.w != nil {
			return it.w.id
		}
		return it.resp.WatchId
	}
	for seed := range uint64(500) {
		rng := rand.New(rand.NewPCG(seed, 0))
		queue := make([]item, rng.IntN(12))
		for i := range queue {
			switch id := rng.Int64N(3); rng.IntN(8) {
			case 0:
				queue[i] = item{resp: &pb.WatchResponse{WatchId: allWatchers}, all: true}
			case 1, 2:
				queue[i] = item{resp: &pb.WatchResponse{WatchId: id}}
			default:
				queue[i] = item{w: &Watcher{id: id}}
			}
			queue[i].bytes = int64(i) // its original place
		}
		yield(queue, 1)
		for i, a := range queue {
			for _, b := range queue[i+1:] {
				ordered := a.all || b.all || watchID(a) == watchID(b) || a.w == nil && b.w == nil
				if a.bytes == b.bytes || ordered && a.bytes > b.bytes {
					t.Fatalf("seed %d: item %d has passed item %d", seed, a.bytes, b.bytes)
				}
			}
		}
	}
}
