package sim

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// pauseMeter records the longest time between two successes of each kind of request, and the failures.
type pauseMeter struct {
	mu      sync.Mutex
	last    map[string]time.Time
	longest map[string]time.Duration
	failed  map[string]error
}

func (m *pauseMeter) record(kind string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		m.failed[kind] = err
		return
	}
	if last, ok := m.last[kind]; ok {
		m.longest[kind] = max(m.longest[kind], time.Since(last))
	}
	m.last[kind] = time.Now()
}

// measurePauses starts each kind of request on a node at a fixed interval while during runs, and watches the puts.
func measurePauses(t *testing.T, c *Cluster, i int, every time.Duration, during func()) *pauseMeter {
	m := &pauseMeter{last: map[string]time.Time{}, longest: map[string]time.Duration{}, failed: map[string]error{}}
	ctx, kv, cl := t.Context(), c.Node(i).KV(), c.Client(i, nil)
	defer cl.Close()
	lease, err := cl.Grant(ctx, 600)
	c.must(err)
	put := func(k, n int) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: fmt.Append(nil, Key(k), "/", n)}}}
	}
	requests := map[string]func(n int) (any, error){
		"put": func(int) (any, error) { return kv.Put(ctx, &pb.PutRequest{Key: []byte(Key(0))}) },
		"get": func(int) (any, error) { return kv.Range(ctx, &pb.RangeRequest{Key: []byte(Key(0))}) },
		"list": func(int) (any, error) {
			return kv.Range(ctx, &pb.RangeRequest{Key: []byte(Key(0)), RangeEnd: []byte(Key(1))})
		},
		"txn": func(n int) (any, error) {
			return kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put(1, n), put(Keys-1, n)}})
		},
		"keep-alive": func(int) (any, error) { return cl.KeepAliveOnce(ctx, lease.ID) },
	}
	running, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	m.record("watch", nil)
	for kind := range requests {
		m.record(kind, nil)
	}
	wg.Go(func() {
		for r := range cl.Watch(running, Key(0)) {
			if running.Err() == nil {
				m.record("watch", r.Err())
			}
		}
	})
	for kind, request := range requests {
		wg.Go(func() {
			for n := 0; running.Err() == nil; n++ {
				wg.Go(func() { _, err := request(n); m.record(kind, err) })
				time.Sleep(every)
			}
		})
	}
	during()
	stop()
	m.record("watch", nil) // counts a pause that has not ended
	for kind := range requests {
		m.record(kind, nil)
	}
	wg.Wait()
	return m
}

// newFailoverCluster returns a cluster whose leaders move only by election.
func newFailoverCluster(t *testing.T, seed uint64, nodes, replicas int) *Cluster {
	c := New(t, Options{Seed: seed, Nodes: nodes, Replicas: replicas, Policy: node.LeadersSpread, Configure: func(_ int, cfg *node.Config) {
		cfg.Balance.Paused = map[string]bool{balancer.Replicas: true, balancer.Hot: true, balancer.Leaders: true, balancer.MergeRanges: true}
	}})
	time.Sleep(2 * time.Second)
	return c
}

// TestFrozenLeaderPause checks that requests resume a few round trips after the failure detector's timeout, without
// waiting for a second timeout of any layer.
func TestFrozenLeaderPause(t *testing.T) {
	longtest.Skip(t)
	for _, tc := range []struct {
		name            string
		nodes, replicas int
		leads           ids.RangeID
	}{
		{"sequencer", 3, 3, ids.PlacementRange},
		{"sequencer of seven nodes", 7, 3, ids.PlacementRange},
		{"range", 7, 5, RangeID(0)},
		{"lease range", 7, 3, RangeID(0) - 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := newFailoverCluster(t, seed, tc.nodes, tc.replicas)
				frozen := c.Leader(tc.leads)
				if tc.leads == ids.PlacementRange {
					frozen = c.Sequencer()
				}
				through := frozen%tc.nodes + 1
				for _, n := range c.all() { // prefer a node without a replica
					if n.index != frozen && !slices.Contains(c.holders(1, Key(0)), n.index) {
						through = n.index
					}
				}
				m := measurePauses(t, c, through, 20*time.Millisecond, func() {
					time.Sleep(500*time.Millisecond + time.Duration(seed*7919%400)*time.Millisecond)
					c.Suspend(frozen)
					time.Sleep(1500 * time.Millisecond)
				})
				c.Resume(frozen)
				t.Log(m.longest)
				for kind, pause := range m.longest {
					if pause > 1150*time.Millisecond {
						t.Errorf("%s paused for %v", kind, pause)
					}
					if err := m.failed[kind]; err != nil && kind != "put" && kind != "txn" {
						t.Errorf("%s failed: %v", kind, err)
					}
				}
			})
		})
	}
}

// TestNoFalseFailover checks that a sequencer's node that is slow but reachable keeps its leaders, and fails no request.
func TestNoFalseFailover(t *testing.T) {
	longtest.Skip(t)
	for name, degrade := range map[string]func(c *Cluster, sequencer, client int) (stop func()){
		"starved sequencer": func(c *Cluster, s, _ int) func() { return c.Starve(s, 200*time.Millisecond, 700*time.Millisecond) },
		"starved client":    func(c *Cluster, _, i int) func() { return c.Starve(i, 200*time.Millisecond, 700*time.Millisecond) },
		"slow links":        func(c *Cluster, _, _ int) func() { c.slowAllLinks(100 * time.Millisecond); return func() {} },
		"relayed link": func(c *Cluster, s, i int) func() {
			c.Cut(s, i)
			c.Cut(i, s)
			time.Sleep(5 * time.Second)
			return c.HealNetwork
		},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := newFailoverCluster(t, seed, 5, 3)
				s := c.Sequencer()
				term := statusOf(t, c, s).RaftTerm
				defer degrade(c, s, s%5+1)()
				m := measurePauses(t, c, s%5+1, 900*time.Millisecond, func() { time.Sleep(4 * time.Second) })
				if now := statusOf(t, c, s).RaftTerm; now != term || len(m.failed) > 0 {
					t.Errorf("the term went from %d to %d; failed requests: %v", term, now, m.failed)
				}
			})
		})
	}
}
