package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// hotTxn returns a transaction that competes for two keys, and writes a third one of its own.
func hotTxn(rng *rand.Rand, own string) *pb.TxnRequest {
	hot := []string{anchorKey, bystander}
	rng.Shuffle(2, func(i, j int) { hot[i], hot[j] = hot[j], hot[i] })
	get := func(key string) *pb.RequestOp { return opGet(history.Span{Key: key}) }
	r := &pb.TxnRequest{
		Success: []*pb.RequestOp{get(hot[0]), opPut(hot[0], own), opPut(own, own), get(hot[1])},
		Failure: []*pb.RequestOp{get(hot[0]), get(hot[1])},
	}
	switch rng.IntN(5) {
	case 0:
		r.Compare = []*pb.Compare{modIs(hot[0], 0)}
	case 1:
		r.Success[1] = opDelete(history.Span{Key: hot[0]})
	case 2: // fails if the key is absent
		put := r.Success[1].GetRequestPut()
		put.Value, put.IgnoreValue, put.PrevKv = nil, true, true
	case 3: // cannot be decided against a provisional revision
		r.Compare = []*pb.Compare{modIs(hot[0], 1<<40)}
		r.Compare[0].Result = pb.Compare_LESS
	}
	return r
}

// TestBatchesAreSerial: transactions that share attempts have dense revisions of their own. Each sees exactly
// the state before its revision, and leaves exactly the state at it.
//
//longtest:quick
func TestBatchesAreSerial(t *testing.T) {
	const clients, each = 30, 10
	for _, policy := range []node.LeaderPolicy{node.LeadersGathered, node.LeadersSpread} {
		seeds(t, func(t *testing.T, seed uint64) {
			g := &attempts{}
			c := New(t, Options{Seed: seed, Policy: policy, Configure: g.configure})
			time.Sleep(5 * time.Second)
			var (
				mu      sync.Mutex
				written = map[int64]bool{}
				wg      sync.WaitGroup
			)
			for i := range clients {
				wg.Go(func() {
					rng, kv := rand.New(rand.NewPCG(seed, uint64(i))), c.Node(i%3+1).KV()
					var checks []func()
					for k := range each {
						req := hotTxn(rng, fmt.Sprint(Key(i), "/", k))
						resp, err := kv.Txn(t.Context(), req)
						if err != nil {
							if !errors.Is(err, rpctypes.ErrGRPCKeyNotFound) {
								t.Errorf("seed %d: %v", seed, err)
							}
							continue
						}
						mu.Lock()
						if rev := resp.Header.Revision; resp.Succeeded && written[rev] {
							t.Errorf("seed %d: two transactions have revision %d", seed, rev)
						} else if resp.Succeeded {
							written[rev] = true
						}
						mu.Unlock()
						checks = append(checks, func() { checkSerial(t, kv, req, resp) })
					}
					for _, check := range checks {
						check()
					}
				})
			}
			wg.Wait()
			last, err := put(c, 1, "z", "")
			if err != nil || last != int64(len(written))+2 {
				t.Errorf("seed %d: revision %d follows %d transactions; error %v", seed, last, len(written), err)
			}
			if n := g.first.Load() + g.later.Load(); n > clients*each/2 {
				t.Errorf("seed %d: %d transactions took %d attempts", seed, clients*each, n)
			}
			c.awaitNoRecords(t, 6*time.Second)
		})
	}
}

// checkSerial compares the response to a hotTxn with the history.
func checkSerial(t *testing.T, kv pb.KVServer, req *pb.TxnRequest, resp *pb.TxnResponse) {
	rev := resp.Header.Revision
	at := func(key []byte, rev int64) *mvccpb.KeyValue {
		r, err := kv.Range(t.Context(), &pb.RangeRequest{Key: key, Revision: rev})
		if err != nil {
			t.Errorf("get %s at revision %d: %v", key, rev, err)
		}
		return firstKV(r)
	}
	ops, before := req.Failure, rev
	if resp.Succeeded {
		ops, before = req.Success, rev-1
	}
	for i, op := range ops {
		if get := op.GetRequestRange(); get != nil {
			if got, want := firstKV(resp.Responses[i].GetResponseRange()), at(get.Key, before); !proto.Equal(got, want) {
				t.Errorf("the transaction at revision %d has read %v, want %v", rev, got, want)
			}
		}
		if put := op.GetRequestPut(); put != nil {
			old, got := at(put.Key, before), at(put.Key, rev)
			if got.GetModRevision() != rev || got.GetVersion() != old.GetVersion()+1 ||
				got.GetCreateRevision() != cmp.Or(old.GetCreateRevision(), rev) {
				t.Errorf("the put at revision %d has turned %v into %v", rev, old, got)
			}
		}
	}
}

func firstKV(r *pb.RangeResponse) *mvccpb.KeyValue {
	if len(r.GetKvs()) == 0 {
		return nil
	}
	return r.Kvs[0]
}

// stamp writes a shared key and another one, through node 1.
func stamp(ctx context.Context, c *Cluster, shared, own string) error {
	r := &pb.TxnRequest{Success: []*pb.RequestOp{opPut(shared, "v"), opPut(own, "v")}}
	return errorOf(c.Node(1).Process().ClientKV().Txn(ctx, r))
}

// TestBatchBehindStuckLock: a member that waits for a stuck lock delays the others once, and only briefly.
func TestBatchBehindStuckLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newForwarding(t)
		var wg sync.WaitGroup
		f.trap.set("prepared-all", func(int) { time.Sleep(5 * time.Second) })
		wg.Go(func() { f.must(stamp(t.Context(), f.Cluster, anchorKey, bystander)) })
		time.Sleep(1500 * time.Millisecond)
		for i := range 40 {
			wg.Go(func() {
				own, began := fmt.Sprint(bystander, "/", i), time.Now()
				if i%4 == 3 {
					own = bystander
				}
				err := stamp(t.Context(), f.Cluster, secondKey+own, own)
				if took := time.Since(began); err != nil || own != bystander && took > 1500*time.Millisecond {
					t.Errorf("transaction %d took %v; error %v", i, took, err)
				}
			})
			synctest.Wait() // the first transactions run alone, so none of them may be one that gets stuck
		}
		wg.Wait()
	})
}

// TestBatchPermissions: a member whose permission is revoked while it queues does not write with its batch.
func TestBatchPermissions(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newForwarding(t)
		workers := f.addWorkers(2)
		as := func(w *worker) context.Context {
			return metadata.NewIncomingContext(t.Context(), metadata.Pairs(rpctypes.TokenFieldNameGRPC, w.token))
		}
		var wg sync.WaitGroup
		expect := func(ctx context.Context, own string, want error) {
			wg.Go(func() {
				if err := stamp(ctx, f.Cluster, anchorKey, own); !errors.Is(err, want) {
					t.Errorf("%s: error %v, want %v", own, err, want)
				}
			})
			time.Sleep(20 * time.Millisecond)
		}
		held := make(chan struct{})
		f.trap.set("committed", func(int) { <-held })
		expect(as(workers[0]), bystander, nil)
		expect(as(workers[1]), secondKey, rpctypes.ErrGRPCPermissionDenied)
		workers[1].setRole(f.Cluster, 0, false)
		expect(as(workers[0]), bystander, nil)
		close(held)
		wg.Wait()
		f.expectExecutions(2)
	})
}
