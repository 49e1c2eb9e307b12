package sim

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/history"
	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// newEarlyCluster returns a cluster in which only the network takes time, and the node that is the sequencer and
// leads all ranges. Node 1 has a long election timeout, so it is slow to notice that it was deposed.
func newEarlyCluster(t *testing.T, opt Options) (c *Cluster, counter func(name string) float64) {
	reg := prometheus.NewRegistry()
	opt.Seed, opt.Splits, opt.Jitter, opt.Sync, opt.Drift, opt.Policy = 1, 3, time.Microsecond, -1, -1, node.LeadersGathered
	configureOthers := opt.Configure
	opt.Configure = func(i int, cfg *node.Config) {
		if i == 1 {
			cfg.Registerer, cfg.ElectionTimeout = reg, 8*time.Second
		} else if configureOthers != nil {
			configureOthers(i, cfg)
		}
	}
	c = New(t, opt)
	if s := c.Sequencer(); s != 1 {
		c.must(c.Node(s).Process().MoveLeader(context.Background(), c.Node(1).ID()))
	}
	if leader, _ := c.placeLeaders(); leader != 1 {
		t.Fatalf("node %d is the sequencer, expected node 1", leader)
	}
	mustPut(t, c, 1, Key(0), "registers the leader")
	return c, func(name string) float64 { return metric(t, reg, "pontoon_raft_"+name) }
}

// TestDeposedSequencerProposesEarly: the sequencer is deposed, unaware, and its successor has answered a put.
// The old one then numbers a put of its own. That revision must reach no disk, and the put must not be lost in
// an unknown outcome.
func TestDeposedSequencerProposesEarly(t *testing.T) {
	// Node 1 takes its leaderships back after a few seconds, so the schedule starts over if split votes delay the successor.
	// It also does, at another phase, if node 1's periodic renewal of its claims reveals the successor before the put.
	for attempt := range 30 {
		if deposeAndPropose(t, time.Duration(attempt)*330*time.Millisecond) || t.Failed() {
			return
		}
	}
	t.Error("the deposed sequencer never proposed early and reloaded")
}

// withoutClaims drops requests for claims while silent is set. Idle followers send them in the background.
type withoutClaims struct {
	node.PeerTransport
	silent *atomic.Bool
}

func (t withoutClaims) Go(ctx context.Context, to ids.NodeID, m transport.Method, payload []byte, done func([]byte, error)) {
	if m == transport.MethodConfirm && t.silent.Load() {
		go done(nil, transport.ErrNotSent)
		return
	}
	t.PeerTransport.Go(ctx, to, m, payload, done)
}

func deposeAndPropose(t *testing.T, phase time.Duration) (reloaded bool) {
	bubble(t, func(t *testing.T) {
		regs := map[int]*prometheus.Registry{2: prometheus.NewRegistry(), 3: prometheus.NewRegistry()}
		var silent atomic.Bool
		c, counter := newEarlyCluster(t, Options{Delay: roundTrip / 2, Configure: func(i int, cfg *node.Config) {
			open := cfg.Transport
			cfg.Registerer, cfg.Transport = regs[i], func(p node.TransportParams) (node.PeerTransport, error) {
				t, err := open(p)
				return withoutClaims{t, &silent}, err
			}
		}})
		time.Sleep(5*time.Second + phase) // until all followers have claims, since asking for them would reveal the successor
		c.Transfer(RangeID(2), 2)
		c.Transfer(RangeID(3), 3)
		time.Sleep(10 * roundTrip)
		silent.Store(true)
		heal := c.PartitionPlacement(1)
		// Node 1 must send no request meanwhile: its failed proof would reveal the successor.
		time.Sleep(2500 * time.Millisecond)
		if metric(t, regs[2], "pontoon_sequencer_serving")+metric(t, regs[3], "pontoon_sequencer_serving") == 0 {
			return
		}
		began := time.Now()
		newer := max(mustPut(t, c, 2, Key(Keys/2), "by the successor"), mustPut(t, c, 3, Key(Keys-1), "by the successor"))
		if took := time.Since(began); took > time.Second {
			t.Errorf("nodes 2 and 3 have not both found the successor: their puts took %v", took)
		}
		c.floors.begin(&history.Op{Value: "numbered twice"}, newer)
		if revision, err := put(c, 1, Key(0), "numbered twice"); err != nil || revision <= newer {
			t.Errorf("the put began after revision %d, and returned %d, %v", newer, revision, err)
		}
		reloads := counter("reloads_total")
		if reloads > 1 {
			t.Errorf("%v reloads, expected 1", reloads)
		}
		reloaded = reloads == 1
		silent.Store(false)
		heal()
	})
	return reloaded
}

// TestEarlyEntries counts the round trips of a put at the sequencer's node.
//
//longtest:quick
func TestEarlyEntries(t *testing.T) {
	for name, tc := range map[string]struct {
		opt   Options
		near  bool // node 2 is in the sequencer's zone
		trips float64
	}{
		"three voters":       {opt: Options{Delay: roundTrip / 2}, trips: 1},
		"zones of 2+2+1":     {opt: Options{Delay: roundTrip / 2, Nodes: 5, Replicas: -1}, near: true, trips: 1},
		"off on a fast link": {opt: Options{Delay: 50 * time.Microsecond}, trips: 2},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c, counter := newEarlyCluster(t, tc.opt)
				if tc.near {
					c.SlowLink(1, 2, roundTrip/50, 0)
					c.SlowLink(2, 1, roundTrip/50, 0)
				}
				time.Sleep(time.Second) // the next proof then probes all voters, and finds the nearest
				mustPut(t, c, 1, Key(0), "probes")
				time.Sleep(roundTrip * 5)
				before, began := counter("early_proposals_total"), time.Now()
				_, err := c.Node(1).KV().Put(context.Background(), &pb.PutRequest{Key: []byte(Key(0))})
				c.must(err)
				trips := float64(time.Since(began)) / float64(2*tc.opt.Delay)
				if early := counter("early_proposals_total") > before; trips > tc.trips+roundTripSlack || early != (tc.trips == 1) {
					t.Errorf("%.2f round trips, expected %v; proposed early: %v", trips, tc.trips, early)
				}
			})
		})
	}
}
