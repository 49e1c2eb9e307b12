package router_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup/eval"
	"github.com/pontoon-kv/pontoon/router"
	"github.com/pontoon-kv/pontoon/router/clienttest"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

const wideKeys, wideRanges, wideLeaders = 1200, 24, 3

func wideKey(i int) []byte { return fmt.Appendf(nil, "k%04d", i) }

// runWide runs f on a node without replicas. Key i has revision i+2, and a value of 4 KiB.
func runWide(t *testing.T, f func(*clienttest.Cluster, *clienttest.Node)) {
	var splits []string
	for i := 1; i < wideRanges; i++ {
		splits = append(splits, string(wideKey(i*wideKeys/wideRanges)))
	}
	clienttest.Run(t, 4, splits, func(c *clienttest.Cluster) {
		for i, d := range c.Ranges() {
			c.Move(d.ID, ids.NodeID(1+i%3), ids.NodeID(1+(i+1)%3), ids.NodeID(1+(i+2)%3))
		}
		for i := range wideKeys {
			c.Do(put(string(wideKey(i)), strings.Repeat("v", 4<<10)))
		}
		c.Spread(c.Current(), 1)
		f(c, c.Nodes[4])
	})
}

// expectSame executes a Range or a Txn, compares it with a keyspace without ranges, and returns the response's size.
func expectSame(t *testing.T, c *clienttest.Cluster, n *clienttest.Node, req proto.Message) int {
	t.Helper()
	var got proto.Message
	var err error
	if r, ok := req.(*pb.RangeRequest); ok {
		got, err = n.Client.Range(context.Background(), r)
	} else {
		got, err = n.Txn(context.Background(), req.(*pb.TxnRequest))
	}
	if want := c.Do(proto.Clone(req)); !errors.Is(err, want.Err) || err == nil && !proto.Equal(got, want.Response) {
		t.Fatalf("node %d: %.900v\ngot  %.900v, %v\nwant %.900v, %v", n.ID, req, got, err, want.Response, want.Err)
	}
	return proto.Size(got)
}

// A read takes at most one call per node and round, and moves about the bytes that it returns.
func TestReadCosts(t *testing.T) {
	longtest.SlowUnderRace(t)
	runWide(t, func(c *clienttest.Cluster, n *clienttest.Node) {
		expect := func(name string, req proto.Message, most int) {
			const overhead = 48 << 10 // claims, requests, the key after the page, and the candidates of a sort
			before := n.Calls(router.CallRange)
			c.PeerBytes.Store(0)
			size := expectSame(t, c, n, req)
			if calls, moved := n.Calls(router.CallRange)-before, int(c.PeerBytes.Load()); calls > most || moved > size+overhead {
				t.Errorf("%s, %T: %d calls moved %d bytes; want %d calls for %d bytes", name, req, calls, moved, most, size)
			}
		}
		const descend, create = pb.RangeRequest_DESCEND, pb.RangeRequest_CREATE
		for name, tc := range map[string]struct {
			req   *pb.RangeRequest
			calls int
		}{
			"count":             {&pb.RangeRequest{CountOnly: true}, wideLeaders},
			"keys":              {&pb.RangeRequest{KeysOnly: true}, wideLeaders},
			"everything":        {&pb.RangeRequest{}, 2 * wideLeaders},
			"page":              {&pb.RangeRequest{Limit: 40}, wideLeaders},
			"serializable":      {&pb.RangeRequest{Limit: 40, Serializable: true}, wideLeaders},
			"past":              {&pb.RangeRequest{Limit: 40, Revision: 900, SortOrder: descend}, wideLeaders + 1},
			"two ranges":        {&pb.RangeRequest{Limit: 60}, wideLeaders + 1},
			"many ranges":       {&pb.RangeRequest{Limit: 420}, 2 * wideLeaders},
			"descending":        {&pb.RangeRequest{Limit: 420, SortOrder: descend}, 2 * wideLeaders},
			"filtered":          {&pb.RangeRequest{Limit: 60, MaxModRevision: 1000}, wideLeaders + 1},
			"filtered, wide":    {&pb.RangeRequest{Limit: 445, MaxModRevision: 1000}, 2 * wideLeaders},
			"filtered, sparse":  {&pb.RangeRequest{Limit: 20, MinModRevision: 1170}, 5 * wideLeaders},
			"sorted":            {&pb.RangeRequest{Limit: 20, SortTarget: create, SortOrder: descend}, wideLeaders + 1},
			"sorted, one range": {&pb.RangeRequest{RangeEnd: wideKey(50), Limit: 2, SortTarget: create, SortOrder: descend}, 2},
		} {
			if tc.req.Key = wideKey(0); tc.req.RangeEnd == nil {
				tc.req.RangeEnd = []byte("l")
			}
			expect(name, tc.req, tc.calls)
			expect(name, &pb.TxnRequest{Success: []*pb.RequestOp{opGet(tc.req)}}, tc.calls)
		}
		gets, lists := &pb.TxnRequest{}, &pb.TxnRequest{}
		for i := range 128 {
			key := wideKey(9 * i)
			gets.Compare = append(gets.Compare, &pb.Compare{Key: key, Result: pb.Compare_GREATER})
			gets.Success = append(gets.Success, opGet(&pb.RangeRequest{Key: key}))
			lists.Success = append(lists.Success, opGet(&pb.RangeRequest{Key: key, RangeEnd: wideKey(9*i + 5), KeysOnly: true}))
		}
		expect("gets", gets, wideLeaders)
		expect("lists", lists, wideLeaders)
	})
}

// A read that is too large stops after one round, however many ranges it has.
func TestRoundsAreBounded(t *testing.T) {
	const round = 300 << 10
	threshold.Set("router.roundBytes", round)
	t.Cleanup(threshold.Reset)
	runWide(t, func(c *clienttest.Cluster, n *clienttest.Node) {
		resp, _, err := n.Client.ReadWithin(context.Background(), fromA("z"), round/2)
		if read := c.ValueBytesRead.Load(); resp != nil || err != nil || read > 2*round {
			t.Errorf("%d keys, %v after reading %d bytes", len(resp.GetKvs()), err, read)
		}
	})
}

// Calls that wait for a stuck range hold none of the memory that others need.
func TestStuckRangeDelaysOnlyItsReads(t *testing.T) {
	runWide(t, func(c *clienttest.Cluster, n *clienttest.Node) {
		leader := c.Nodes[1]
		leader.Memory, leader.Stalled = budget.New(64<<20), c.Ranges()[21].ID
		leader.Open(router.Config{})
		hold := make(chan struct{})
		c.LockKey(string(wideKey(1060)), 1, hold)
		var stuck sync.WaitGroup
		for range 50 {
			stuck.Go(func() {
				if _, err := n.Client.Read(context.Background(), &pb.RangeRequest{Key: wideKey(0), RangeEnd: []byte("l"), KeysOnly: true}); err == nil {
					t.Error("the range is not stuck")
				}
			})
		}
		time.Sleep(time.Second)
		begun := time.Now()
		if n.Get(t, &pb.RangeRequest{Key: wideKey(0), RangeEnd: wideKey(1000), KeysOnly: true}); time.Since(begun) > 0 {
			t.Errorf("the other ranges took %v", time.Since(begun))
		}
		stuck.Wait()
		close(hold)
	})
}

// A range that is read ahead gets a limit that may turn out too high. Its first piece then has none of the page's keys.
func TestDescendingPageInPieces(t *testing.T) {
	longtest.SlowUnderRace(t)
	threshold.Set("router.roundBytes", 60<<10)
	t.Cleanup(threshold.Reset)
	runWide(t, func(c *clienttest.Cluster, n *clienttest.Node) {
		for newest := int64(900); newest < wideKeys; newest += 7 {
			expectSame(t, c, n, &pb.RangeRequest{
				Key: wideKey(0), RangeEnd: []byte("l"), Limit: 30, MaxModRevision: newest, SortOrder: pb.RangeRequest_DESCEND,
			})
		}
	})
}

// Results do not depend on the size of rounds.
func TestReadsInSmallRounds(t *testing.T) {
	longtest.SlowUnderRace(t)
	seed := longtest.NextSeed(t)
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	t.Cleanup(threshold.Reset)
	for range 12 {
		for _, name := range []string{"roundBytes", "localPageBytes", "partsBytes", "readAnswerBytes"} {
			threshold.Set("router."+name, 50<<rng.IntN(6))
		}
		threshold.Set("eval.pageKeysFirst", 1<<rng.IntN(5))
		clienttest.Run(t, 5, []string{"03", "07", "08", "12", "15", "22", "22x", "25", "30", "33"}, func(c *clienttest.Cluster) {
			c.Load(rng, 200)
			for range 150 {
				n, txn := c.Nodes[ids.NodeID(1+rng.IntN(5))], randomReadOnly(rng, int64(c.Current()), 2)
				expectSame(t, c, n, clienttest.RandomRange(rng, int64(c.Current())))
				expectSame(t, c, n, txn)
				want, spans := c.Do(proto.Clone(txn)), eval.TxnSpans(txn).Reads
				if want.Err != nil || len(spans) == 0 {
					continue
				}
				var got eval.Result // as for a large Txn, which reads page by page
				err := n.Client.View(context.Background(), txn, spans, func(p eval.Pager) (err error) {
					got, err = eval.Txn(&eval.Env{State: eval.NewPaged(p), Self: c.Current() + 1, Current: c.Current(), Floor: -1, Fresh: true}, txn)
					return err
				})
				if err != nil || !proto.Equal(got.Response, want.Response) {
					t.Fatalf("view of %v\ngot  %v, %v\nwant %v", txn, got.Response, err, want.Response)
				}
			}
		})
	}
}
