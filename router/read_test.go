package router_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// The freshness rule: if a reader arrives while a confirm call is in flight, it must not use that call's
// claim. The leader may have made the claim before a write that completed before the reader arrived.
func TestReaderNeverUsesAnEarlierClaim(t *testing.T) {
	for _, where := range []struct {
		name string
		node ids.NodeID
	}{{"on the leader's node", 1}, {"on a follower's node", 2}, {"on a node without a replica", 4}} {
		t.Run(where.name, func(t *testing.T) {
			clienttest.Run(t, 4, nil, func(c *clienttest.Cluster) {
				n := c.Nodes[where.node]
				n.Put(t, "k", "old")
				hold := make(chan struct{})
				first := true
				c.Nodes[1].OnConfirm = func() (<-chan struct{}, error) {
					if first {
						first = false
						return hold, nil
					}
					return nil, nil
				}
				early := make(chan string, 1)
				go func() { early <- string(n.Get(t, get("k")).Kvs[0].Value) }()
				synctest.Wait() // the claim is made, and its answer is under way
				c.Nodes[3].Put(t, "k", "new")
				late := make(chan string, 1)
				go func() { late <- string(n.Get(t, get("k")).Kvs[0].Value) }()
				synctest.Wait()
				close(hold)
				if got := <-late; got != "new" {
					t.Errorf("a read that began after the write was completed found %q", got)
				}
				<-early
			})
		})
	}
}

// One call to each node carries all waiting requests for claims, with each range once.
func TestConfirmsAreBatched(t *testing.T) {
	clienttest.Run(t, 3, []string{"b", "c", "d"}, func(c *clienttest.Cluster) {
		for _, d := range c.Ranges() {
			c.Lead(d.ID, 1)
		}
		n := c.Nodes[2]
		for _, k := range []string{"a", "b", "c", "d"} {
			n.Put(t, k, k)
		}
		var mu sync.Mutex
		var sizes []int
		n.OnCall = func(_ ids.NodeID, kind router.CallKind, payload []byte) (error, bool) {
			if kind == router.CallConfirm {
				var call pontoonpb.ConfirmCall
				_ = proto.Unmarshal(payload, &call)
				mu.Lock()
				sizes = append(sizes, len(call.Items))
				mu.Unlock()
			}
			return nil, true
		}
		hold, first := make(chan struct{}), true
		c.Nodes[1].OnConfirm = func() (<-chan struct{}, error) {
			if first {
				first = false
				return hold, nil
			}
			return nil, nil
		}
		var wg sync.WaitGroup
		for i := range 101 {
			wg.Go(func() {
				key := string(rune('a' + i%4))
				if got := n.Get(t, get(key)); string(got.Kvs[0].Value) != key {
					t.Errorf("%s is %v", key, got)
				}
			})
			if i == 0 {
				synctest.Wait()
			}
		}
		synctest.Wait()
		close(hold)
		wg.Wait()
		if fmt.Sprint(sizes) != "[1 4]" {
			t.Errorf("confirm calls of %v ranges, want [1 4]", sizes)
		}
	})
}

// A stuck batch does not delay later readers. Its own readers try again.
func TestStuckConfirm(t *testing.T) {
	clienttest.Run(t, 3, []string{"m"}, func(c *clienttest.Cluster) {
		c.Lead(4, 1)
		n := c.Nodes[2]
		n.Put(t, "a", "1")
		n.Put(t, "z", "1")
		hold, calls := make(chan struct{}), 0
		defer close(hold)
		c.Nodes[1].OnConfirm = func() (<-chan struct{}, error) {
			if calls++; calls == 1 {
				return hold, nil
			}
			return nil, nil
		}
		var wg sync.WaitGroup
		began := time.Now()
		wg.Go(func() {
			n.Get(t, get("a"))
			if took := time.Since(began); took < 2*time.Second || took > 2200*time.Millisecond {
				t.Errorf("the stuck read took %v, want a second try after two election timeouts", took)
			}
		})
		synctest.Wait()
		wg.Go(func() {
			n.Get(t, get("z"))
			if took := time.Since(began); took > 60*time.Millisecond {
				t.Errorf("the read behind it took %v", took)
			}
		})
		wg.Wait()
	})
}

// Reads over many ranges, some without a local replica, return the same as one keyspace without ranges.
func TestReadsOverRanges(t *testing.T) {
	seed := longtest.NextSeed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	clienttest.Run(t, 5, []string{"07", "08", "15", "22", "22x", "30"}, func(c *clienttest.Cluster) {
		c.Load(rng, 300)
		for i := range 2000 {
			n := c.Nodes[ids.NodeID(1+rng.IntN(5))]
			req := clienttest.RandomRange(rng, int64(c.Current()))
			want := c.Do(proto.Clone(req))
			got, err := n.Client.Range(context.Background(), proto.CloneOf(req))
			if err != nil || want.Err != nil {
				if !errors.Is(err, want.Err) {
					t.Fatalf("seed %d, request %d %v: error %v, want %v", seed, i, req, err, want.Err)
				}
				continue
			}
			if len(got.Kvs) == 0 {
				got.Kvs = nil
			}
			if !proto.Equal(got, want.Response) {
				t.Fatalf("seed %d, request %d %v\n got %v\nwant %v", seed, i, req, got, want.Response)
			}
		}
	})
}

func TestSerializable(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		n := c.Nodes[2]
		serial := func() *pb.RangeResponse {
			return n.Get(t, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
		}
		rev := n.Put(t, "k", "1")
		if got := serial(); got.Header.Revision < rev {
			t.Errorf("header %d after this node answered %d", got.Header.Revision, rev)
		}
		calls := n.Calls(router.CallConfirm)
		for range 10 {
			serial()
		}
		if got := n.Calls(router.CallConfirm) - calls; got != 0 {
			t.Errorf("%d confirm calls although the claim is new", got)
		}
		time.Sleep(router.FreshFor)
		c.Nodes[1].Put(t, "k", "2")
		if got := serial(); string(got.Kvs[0].Value) != "2" {
			t.Errorf("an old claim was not renewed: %v", got)
		}
		// No other node can be reached. So the local state is returned, within the budget.
		n.OnCall = clienttest.Unreachable
		time.Sleep(router.FreshFor)
		c.Nodes[1].Put(t, "k", "3")
		began := time.Now()
		got := serial()
		if string(got.Kvs[0].Value) != "2" || got.Header.Revision != rev+1 ||
			time.Since(began) > router.FreshBudget {
			t.Errorf("alone, after %v: %v", time.Since(began), got)
		}
		n.OnCall = nil
		hold := make(chan struct{})
		c.Nodes[1].OnConfirm = func() (<-chan struct{}, error) { return hold, nil }
		began = time.Now()
		if got = serial(); string(got.Kvs[0].Value) != "2" || time.Since(began) != router.FreshBudget {
			t.Errorf("with a silent leader, after %v: %v", time.Since(began), got)
		}
		close(hold)
	})
}

// Without any claim, a read returns the replica's own state: exactly what it has applied.
func TestSerializableWithoutClaims(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		n := c.Nodes[2]
		c.Nodes[1].Put(t, "k", "1")
		n.OnCall = clienttest.Unreachable
		c.Lag = time.Hour
		c.Nodes[1].Put(t, "k", "2")
		got := n.Get(t, &pb.RangeRequest{Key: []byte("k"), Serializable: true})
		if string(got.Kvs[0].Value) != "1" || got.Header.Revision != 2 {
			t.Errorf("%v", got)
		}
		time.Sleep(2 * time.Hour)
	})
}

// A read waits for a follower that is behind.
func TestReadWaitsForApply(t *testing.T) {
	clienttest.Run(t, 3, nil, func(c *clienttest.Cluster) {
		c.Lag = 30 * time.Millisecond
		c.Nodes[1].Put(t, "k", "1")
		began := time.Now()
		if got := c.Nodes[2].Get(t, get("k")); got.Count != 1 || time.Since(began) != c.Lag {
			t.Errorf("%v after %v", got, time.Since(began))
		}
		time.Sleep(time.Second)
	})
}

// Random clients on all nodes see one history: no read is older than a request that completed before the read
// began.
func TestReadsAreLinearizable(t *testing.T) {
	seed := longtest.NextSeed(t)
	clienttest.Run(t, 5, []string{"b", "c"}, func(c *clienttest.Cluster) {
		c.Lag = 3 * time.Millisecond
		for _, n := range c.Nodes {
			n.OnConfirm = func() (<-chan struct{}, error) {
				hold := make(chan struct{})
				time.AfterFunc(time.Duration(rand.IntN(3000))*time.Microsecond, func() { close(hold) })
				return hold, nil
			}
		}
		var mu sync.Mutex
		var done int64
		completed := func(r int64) {
			mu.Lock()
			done = max(done, r)
			mu.Unlock()
		}
		var wg sync.WaitGroup
		for id := ids.NodeID(1); id <= 5; id++ {
			wg.Go(func() {
				rng := rand.New(rand.NewPCG(seed, uint64(id)))
				n := c.Nodes[id]
				for range 100 {
					mu.Lock()
					before := done
					mu.Unlock()
					key := string(rune('a' + rng.IntN(3)))
					if rng.IntN(3) == 0 {
						rev := n.Put(t, key, "v")
						if rev <= before {
							t.Errorf("seed %d: put at %d after %d", seed, rev, before)
						}
						completed(rev)
					} else {
						req := get(key)
						if rng.IntN(2) == 0 {
							req.RangeEnd = []byte{0}
						}
						rev := n.Get(t, req).Header.Revision
						if rev < before {
							t.Errorf("seed %d: read at %d after %d", seed, rev, before)
						}
						completed(rev)
					}
					time.Sleep(time.Duration(rng.IntN(1000)) * time.Microsecond)
				}
			})
		}
		wg.Wait()
		time.Sleep(time.Second)
	})
}

// TestReadBesideLateReplica: the local replica applies nothing for long, as if it waited for a snapshot.
// Other nodes serve reads, and Txns that only read.
func TestReadBesideLateReplica(t *testing.T) {
	clienttest.Run(t, 5, []string{"b", "c", "d", "e"}, func(c *clienttest.Cluster) {
		c.Lag = time.Hour
		rev := c.Nodes[1].Put(t, "a", "1")
		c.Nodes[2].Apply(ids.Revision(rev)) // it leads the range after that one
		for name, read := range map[string]func(ctx context.Context) (kvs int, err error){
			"range": func(ctx context.Context) (int, error) {
				resp, err := c.Nodes[3].Client.Range(ctx, get("a"))
				return len(resp.GetKvs()), err
			},
			"ranges": func(ctx context.Context) (int, error) {
				resp, err := c.Nodes[3].Client.Range(ctx,
					&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("c"), Limit: 1})
				return len(resp.GetKvs()), err
			},
			"txn": func(ctx context.Context) (int, error) {
				resp, err := c.Nodes[3].Txn(ctx, &pb.TxnRequest{
					Compare: []*pb.Compare{{Key: []byte("a"), Target: pb.Compare_MOD,
						TargetUnion: &pb.Compare_ModRevision{ModRevision: rev}}},
					Success: []*pb.RequestOp{opGet(get("a"))},
				})
				if err != nil || !resp.Succeeded {
					return 0, err
				}
				return len(resp.Responses[0].GetResponseRange().Kvs), nil
			},
		} {
			begun := time.Now()
			n, err := read(context.Background())
			if err != nil || n != 1 || time.Since(begun) > time.Second {
				t.Errorf("%s: %d keys after %v: %v", name, n, time.Since(begun), err)
			}
		}
	})
}

// TestPiecesAreReadOnce: keys that do not fit into an answer to another node are not read for that answer.
func TestPiecesAreReadOnce(t *testing.T) {
	if testing.Short() {
		t.Skip("moves hundreds of megabytes, which is slow under the race detector")
	}
	clienttest.Run(t, 4, nil, func(c *clienttest.Cluster) {
		const keys = 40
		value := strings.Repeat("x", 1<<20)
		for i := range keys {
			c.Nodes[1].Put(t, fmt.Sprintf("%02d", i), value)
		}
		for _, req := range []*pb.RangeRequest{{}, {Limit: keys - 1},
			{SortTarget: pb.RangeRequest_MOD, SortOrder: pb.RangeRequest_DESCEND}} {
			c.KeysRead.Store(0)
			req.Key, req.RangeEnd = []byte("0"), []byte("9")
			resp := c.Nodes[4].Get(t, req)
			if want := keys - int(req.Limit/(keys-1)); len(resp.Kvs) != want || resp.Count != keys ||
				resp.More != (want < keys) {
				t.Errorf("%v: %d keys of %d", req, len(resp.Kvs), resp.Count)
			}
			if n := c.KeysRead.Load(); n > keys*3/2 {
				t.Errorf("%v: %d keys were read for %d", req, n, keys)
			}
		}
	})
}

// A list learns all new leaders at once. With one attempt for each, it would time out.
func TestListAfterManyLeadersMoved(t *testing.T) {
	var splits []string
	for i := range 300 {
		splits = append(splits, fmt.Sprintf("k%03d", i))
	}
	clienttest.Run(t, 3, splits, func(c *clienttest.Cluster) {
		n, list := c.Nodes[2], &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l")}
		n.Put(t, "k100", "v")
		n.Get(t, list)
		for _, d := range c.Ranges() {
			c.Lead(d.ID, c.Leader(d.ID)%3+1)
		}
		began := time.Now()
		if got, took := n.Get(t, list), time.Since(began); got.Count != 1 || took > 0 {
			t.Errorf("%d keys after %v, want 1 without a pause", got.Count, took)
		}
	})
}
