package router_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

func opGet(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// randomReadOnly makes a random Txn that cannot write, with nested ones.
func randomReadOnly(rng *rand.Rand, current int64, depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range rng.IntN(3) {
		c := &pb.Compare{Key: fmt.Appendf(nil, "%02d", rng.IntN(40)),
			Result: pb.Compare_CompareResult(rng.IntN(4))}
		switch rng.IntN(4) {
		case 0:
			c.Target, c.TargetUnion = pb.Compare_VALUE,
				&pb.Compare_Value{Value: fmt.Appendf(nil, "%d", rng.IntN(30))}
		case 1:
			c.Target, c.TargetUnion = pb.Compare_MOD,
				&pb.Compare_ModRevision{ModRevision: rng.Int64N(current)}
		case 2:
			c.Target, c.TargetUnion = pb.Compare_CREATE, &pb.Compare_CreateRevision{}
		case 3:
			c.Target, c.TargetUnion = pb.Compare_VERSION, &pb.Compare_Version{Version: rng.Int64N(5)}
		}
		if rng.IntN(3) == 0 {
			c.RangeEnd = fmt.Appendf(nil, "%02d", rng.IntN(45))
		}
		r.Compare = append(r.Compare, c)
	}
	ops := func() (list []*pb.RequestOp) {
		for range rng.IntN(4) {
			if depth > 0 && rng.IntN(4) == 0 {
				txn := randomReadOnly(rng, current, depth-1)
				list = append(list, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}})
			} else {
				list = append(list, opGet(clienttest.RandomRange(rng, current)))
			}
		}
		return list
	}
	r.Success, r.Failure = ops(), ops()
	return r
}

// plain removes from a response the fields that a keyspace without nodes does not have.
func plain(resp *pb.TxnResponse) *pb.TxnResponse {
	h := resp.Header
	h.ClusterId, h.MemberId, h.RaftTerm = 0, 0, 0
	b, err := proto.Marshal(resp) // nil and empty are the same on the wire
	out := &pb.TxnResponse{}
	if err != nil || proto.Unmarshal(b, out) != nil {
		panic("response that does not travel")
	}
	return out
}

// Read-only Txns over many ranges, some without a local replica, return the same as one keyspace without
// ranges.
func TestReadOnlyTxns(t *testing.T) {
	longtest.SlowUnderRace(t)
	seed := longtest.NextSeed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	clienttest.Run(t, 5, []string{"07", "08", "15", "22", "22x", "30"}, func(c *clienttest.Cluster) {
		c.Load(rng, 300)
		compared := 0
		for i := range 2000 {
			n := c.Nodes[ids.NodeID(1+rng.IntN(5))]
			req := randomReadOnly(rng, int64(c.Current()), 2)
			want := c.Do(proto.Clone(req))
			got, err := n.Txn(context.Background(), proto.CloneOf(req))
			if err != nil || want.Err != nil {
				if !errors.Is(err, want.Err) {
					t.Fatalf("seed %d, txn %d %v: error %v, want %v", seed, i, req, err, want.Err)
				}
				continue
			}
			compared++
			if got, want := plain(got), plain(want.Response.(*pb.TxnResponse)); !proto.Equal(got, want) {
				t.Fatalf("seed %d, txn %d %v\n got %v\nwant %v", seed, i, req, got, want)
			}
		}
		if compared < 500 {
			t.Errorf("only %d txns succeeded", compared)
		}
	})
}

// A read-only Txn reads everything at one revision, whatever is written and locked meanwhile. That revision
// is not older than requests that completed before.
func TestReadOnlyTxnIsAtOneRevision(t *testing.T) {
	for node := ids.NodeID(1); node <= 5; node++ {
		t.Run(fmt.Sprint("node ", node), func(t *testing.T) {
			clienttest.Run(t, 5, []string{"g", "p"}, func(c *clienttest.Cluster) {
				c.Lag = 3 * time.Millisecond
				keys := []string{"a", "h", "q"}
				write := func(v string) (rev int64) {
					req := &pb.TxnRequest{}
					for _, k := range keys {
						req.Success = append(req.Success,
							&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put(k, v)}})
					}
					rev = c.Do(req).Response.(*pb.TxnResponse).Header.Revision
					c.Spread(ids.Revision(rev), 1)
					return rev
				}
				write("0")
				for _, n := range c.Nodes {
					n.OnConfirm = func() (<-chan struct{}, error) {
						time.Sleep(time.Duration(n.ID) * time.Millisecond / 3) // so that claims differ
						return nil, nil
					}
				}
				var wg sync.WaitGroup
				stop := make(chan struct{})
				defer func() {
					close(stop)
					wg.Wait()
					time.Sleep(time.Second) // until all have applied
				}()
				wg.Go(func() {
					for i := 0; ; i++ {
						select {
						case <-stop:
							return
						case <-time.After(time.Millisecond):
							write(fmt.Sprint(i))
						}
					}
				})
				for i := range 20 {
					c.LockKey(keys[i%3], 0, clienttest.Soon(time.Duration(i%4+2)*time.Millisecond))
					time.Sleep(1500 * time.Microsecond) // time for a write, which the lock does not affect
					before := int64(c.Current())
					resp, err := c.Nodes[node].Txn(context.Background(), &pb.TxnRequest{
						Success: []*pb.RequestOp{opGet(get("a")), opGet(get("h")),
							opGet(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")})},
					})
					if err != nil {
						t.Fatal(err)
					}
					if resp.Header.Revision < before {
						t.Errorf("at %d after %d", resp.Header.Revision, before)
					}
					var values []string
					for _, o := range resp.Responses {
						for _, kv := range o.GetResponseRange().Kvs {
							values = append(values, string(kv.Value))
						}
						if got := o.GetResponseRange().Header.Revision; got != resp.Header.Revision {
							t.Errorf("a part at %d of a txn at %d", got, resp.Header.Revision)
						}
					}
					for _, v := range values {
						if v != values[0] || len(values) != 5 {
							t.Errorf("txn at %d saw %v", resp.Header.Revision, values)
						}
					}
				}
				if n := len(c.Settles()); n < 10 {
					t.Errorf("met a lock %d times only", n)
				}
			})
		})
	}
}

func TestReadOnlyTxnErrors(t *testing.T) {
	clienttest.Run(t, 5, []string{"g", "p"}, func(c *clienttest.Cluster) {
		n := c.Nodes[4]
		rev := n.Put(t, "a", "1")
		over := func(at int64) *pb.TxnRequest {
			return &pb.TxnRequest{Success: []*pb.RequestOp{
				opGet(&pb.RangeRequest{Key: []byte("a"), Revision: at}), opGet(get("q")),
			}}
		}
		if _, err := n.Txn(context.Background(), over(rev+1)); !errors.Is(err, rpctypes.ErrGRPCFutureRev) {
			t.Errorf("the future: %v", err)
		}
		n.Put(t, "q", "2")
		if err := c.Compact(ids.Revision(rev + 1)); err != nil {
			t.Fatal(err)
		}
		if _, err := n.Txn(context.Background(), over(rev)); !errors.Is(err, rpctypes.ErrGRPCCompacted) {
			t.Errorf("compacted: %v", err)
		}
		// Meanwhile one range is split, and the leader of another moves.
		c.Split("m")
		c.Lead(ids.FirstUserRange, 2)
		resp, err := n.Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{
			opGet(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}}),
		}})
		if err != nil || resp.Responses[0].GetResponseRange().Count != 2 {
			t.Errorf("%v, %v", resp, err)
		}
	})
}

// A Txn that reads many keys reads them in pieces.
func TestReadOnlyTxnOfManyKeys(t *testing.T) {
	clienttest.Run(t, 5, []string{"g", "p"}, func(c *clienttest.Cluster) {
		const keys = 3 * 64
		for i := range keys {
			c.Do(put(fmt.Sprintf("h%03d", i), "v"))
		}
		c.Do(put("q", "v"))
		c.Spread(c.Current(), 1)
		for id := ids.NodeID(1); id <= 5; id++ {
			resp, err := c.Nodes[id].Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{
				opGet(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}}),
				opGet(&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}, Limit: 2}),
			}})
			if err != nil {
				t.Fatal(err)
			}
			all, two := resp.Responses[0].GetResponseRange(), resp.Responses[1].GetResponseRange()
			if len(all.Kvs) != keys+1 || all.Count != keys+1 || len(two.Kvs) != 2 || two.Count != keys+1 ||
				!two.More {
				t.Errorf("node %v: %d keys of %d, and %d of %d", id, len(all.Kvs), all.Count, len(two.Kvs),
					two.Count)
			}
		}
	})
}

// If a Txn turns out to write, ReadTxn reports that, whatever the write is. Only the ranges know the leases,
// and nothing is locked.
func TestReadTxnThatWrites(t *testing.T) {
	clienttest.Run(t, 5, []string{"g", "p"}, func(c *clienttest.Cluster) {
		n := c.Nodes[4]
		rev := n.Put(t, "a", "1")
		swap := func(version int64, p *pb.PutRequest) *pb.TxnRequest {
			return &pb.TxnRequest{
				Compare: []*pb.Compare{{Key: []byte("a"), Target: pb.Compare_VERSION,
					TargetUnion: &pb.Compare_Version{Version: version}}},
				Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: p}}},
				Failure: []*pb.RequestOp{opGet(get("a"))},
			}
		}
		for what, p := range map[string]*pb.PutRequest{
			"put": {Key: []byte("q")}, "with a lease": {Key: []byte("q"), Lease: 7},
		} {
			resp, ok, err := n.Client.ReadTxn(context.Background(), swap(1, p))
			if resp != nil || ok || err != nil {
				t.Errorf("%s: %v, %v, %v", what, resp, ok, err)
			}
			resp, ok, err = n.Client.ReadTxn(context.Background(), swap(2, p))
			if !ok || err != nil || resp.Succeeded || resp.Header.Revision != rev ||
				string(resp.Responses[0].GetResponseRange().Kvs[0].Value) != "1" {
				t.Errorf("%s, in vain: %v, %v, %v", what, resp, ok, err)
			}
		}
		keep := &pb.PutRequest{Key: []byte("q"), IgnoreValue: true}
		_, _, err := n.Client.ReadTxn(context.Background(), swap(1, keep))
		if !errors.Is(err, rpctypes.ErrGRPCKeyNotFound) {
			t.Errorf("a key that is not there: %v", err)
		}
	})
}

// A view fetches only the values that its request needs, and keeps few of them before they are needed.
func TestViewBoundsEarlyReads(t *testing.T) {
	clienttest.Run(t, 5, []string{"g", "p"}, func(c *clienttest.Cluster) {
		const keys, size = 8, 1 << 20
		for i := range keys {
			c.Do(put(fmt.Sprint("h", i), strings.Repeat("v", size)))
		}
		c.Spread(c.Current(), 1)
		var n *clienttest.Node
		for _, node := range c.Nodes {
			if !slices.ContainsFunc(node.Descriptors(), func(d *ids.Descriptor) bool {
				return d.Span.Contains(ids.UserKey([]byte("h")))
			}) {
				n = node
			}
		}
		// Four values fill a round.
		for prevKV, want := range map[bool]struct{ calls, bytes int }{false: {1, 0}, true: {2, keys * size}} {
			txn := &pb.TxnRequest{}
			for i := range keys {
				r := &pb.PutRequest{Key: fmt.Append(nil, "h", i), PrevKv: prevKV}
				txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}})
			}
			spans, before, bytes := eval.TxnSpans(txn).Writes, n.Calls(router.CallRange), 0
			err := n.Client.View(context.Background(), txn, spans, func(p eval.Pager) error {
				for _, s := range spans {
					v, ok, err := p.Latest(s.Start, prevKV)
					if err != nil || !ok {
						return fmt.Errorf("%v: found %v: %w", s, ok, err)
					}
					bytes += len(v.Value)
				}
				return nil
			})
			if calls := n.Calls(router.CallRange) - before; err != nil || calls != want.calls || bytes != want.bytes {
				t.Errorf("prev_kv %v: %d calls, %d bytes of values, %v; want %+v", prevKV, calls, bytes, err, want)
			}
		}
	})
}
