package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// crossFromFirstKey starts callers whose Txns write the first key and a random one in the upper half of the keys. They conflict, so they
// form batches that the first range decides.
func (c *Cluster) crossFromFirstKey(callers int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for i := range callers {
		rng := rand.New(rand.NewPCG(c.opt.Seed, uint64(i)))
		kv := c.Node(i%c.Size() + 1).KV()
		wg.Go(func() {
			for ctx.Err() == nil {
				far := Key(Keys/2 + rng.IntN(Keys/2))
				_, err := kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{opPut(Key(0), "v"), opPut(far, "v")}})
				if err != nil && ctx.Err() == nil {
					c.t.Errorf("caller %d: %v", i, err)
				}
			}
		})
	}
	return func() { cancel(); wg.Wait() }
}

// The anchor of batches splits and merges under load. It also does so just after the load, when the other ranges get no
// further entries: a merge gives up before the delay of their Resolves would end by itself.
func TestMergeUnderCrossingTxns(t *testing.T) {
	longtest.Skip(t)
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Splits: 3, Policy: node.LeadersSpread, Configure: manualPlacement})
		time.Sleep(5 * time.Second) // leaders move to their places
		for i := range 3 {
			stop := c.crossFromFirstKey(16)
			defer stop()
			time.Sleep(100 * time.Millisecond)
			if err := c.Split(1+i, Key(1)); err != nil {
				t.Fatalf("split %d: %v", i, err)
			}
			time.Sleep(100 * time.Millisecond)
			if i > 0 {
				stop()
			}
			if err := c.Merge(1+i, Key(0)); err != nil {
				t.Fatalf("merge %d: %v", i, err)
			}
			stop()
		}
	})
}

// While a Resolve is delayed, serializable reads of its key end the delay, and those of other keys stay on their node.
func TestSerializableReadsBesideDelayedResolve(t *testing.T) {
	longtest.Skip(t)
	bubble(t, func(t *testing.T) {
		r := newCostRig(t)
		locked := Key(Keys - 1)
		beside := locked + "/beside"
		for i := 1; i <= r.Size(); i++ { // half of them have no replica
			kv := r.Node(i).KV()
			read := func(key string) *pb.RangeResponse {
				begun := time.Now()
				resp, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte(key), Serializable: true})
				r.must(err)
				if took := time.Since(begun); took > 40*time.Millisecond {
					t.Errorf("node %d: the read of %s took %v", i, key, took)
				}
				return resp
			}
			value := fmt.Sprint(i)
			for range 3 { // the range becomes busy
				r.must(errorOf(kv.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{opPut(Key(0), value), opPut(locked, value)}})))
				time.Sleep(20 * time.Millisecond)
			}
			read(beside)
			claims := r.calls[transport.MethodConfirm].Load()
			entries := r.gauges.sum(t, "pontoon_raft_proposals_total")
			for range 5 {
				read(beside)
			}
			if more := r.calls[transport.MethodConfirm].Load() - claims; more > 0 {
				t.Errorf("node %d: reads of another key have made %d calls for claims", i, more)
			}
			if resp := read(locked); string(resp.Kvs[0].Value) != value {
				t.Errorf("node %d: read %v, want %q", i, resp, value)
			}
			if r.gauges.sum(t, "pontoon_raft_proposals_total") == entries {
				t.Errorf("node %d: the Resolve was not delayed", i)
			}
		}
	})
}
