package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/peer/rejection"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
)

// splitAlarm returns an error unless a node reports a split as its first problem, with a remedy.
func (c *Cluster) splitAlarm(i int) error {
	o, err := c.Node(i).Process().Admin().Overview(auth.AsNode(context.Background()), &pontoonpb.OverviewRequest{})
	if p := o.GetProblems(); err == nil && (len(p) == 0 || p[0].Kind != "cluster-split" || p[0].Remedy == "") {
		err = fmt.Errorf("node %d reports %v", i, p)
	}
	for _, p := range o.GetProblems() {
		if p.Kind == "cluster-split" && strings.Contains(p.Text, "was declared lost") && !strings.Contains(p.Remedy, fmt.Sprintf("(ID %v)", ids.NodeID(p.Node))) {
			err = fmt.Errorf("the remedy could be taken for a replacement with the same name: %s", p.Remedy)
		}
	}
	return err
}

// rewording makes nodes reject fenced peers with another error.
func rewording(cfg *node.Config, as error) {
	open := cfg.Transport
	cfg.Transport = func(p node.TransportParams) (node.PeerTransport, error) {
		check := p.CheckPeer
		p.CheckPeer = func(peer ids.NodeID, disk uint64) error {
			err := check(peer, disk)
			if as != nil && rejection.Is(err, rejection.Fenced) {
				return as
			}
			return err
		}
		return open(p)
	}
}

// recoveredMinority returns three nodes, of which the first is cut off and recovered. The others have acknowledged
// a write since.
func recoveredMinority(t *testing.T, configure func(int, *node.Config)) *Cluster {
	c := New(t, Options{Seed: 1, Splits: 1, Configure: configure})
	mustPut(t, c, 1, Key(0), "minority")
	time.Sleep(time.Second)
	c.Partition([]int{1})
	time.Sleep(noticed)
	c.mustRecover(1)
	mustPut(t, c, 2, Key(0), "majority")
	return c
}

// expectSplit checks that both sides of recoveredMinority serve their own data.
func (c *Cluster) expectSplit() {
	c.t.Helper()
	c.AwaitReady(time.Minute)
	time.Sleep(2 * noticed)
	for i, want := range []string{"minority", "majority", "majority"} {
		if v, err := get(c, i+1, Key(0)); v != want {
			c.t.Errorf("node %d reads %q, %v", i+1, v, err)
		}
	}
}

// TestQuorumOutranksPeer: whatever a peer's rejection says, a node that its quorum lists keeps serving, and raises an
// alarm until the peer is stopped.
func TestQuorumOutranksPeer(t *testing.T) {
	longtest.Skip(t)
	for name, as := range map[string]error{
		"fence":   nil,
		"catalog": rejection.Errorf(rejection.Removed, "pontoon: node 2 n2 was removed from the cluster"),
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				metrics := map[int]*prometheus.Registry{}
				var mu sync.Mutex
				c := recoveredMinority(t, func(i int, cfg *node.Config) {
					rewording(cfg, as)
					mu.Lock()
					defer mu.Unlock()
					metrics[i] = prometheus.NewRegistry()
					cfg.Registerer = metrics[i]
				})
				c.HealNetwork()
				c.expectSplit()
				for i := 1; i <= 3; i++ {
					c.must(c.splitAlarm(i))
					families, err := metrics[i].Gather()
					c.must(err)
					peers := 0.0
					for _, f := range families {
						if f.GetName() == "pontoon_split_peers" {
							peers = f.Metric[0].GetGauge().GetValue()
						}
					}
					if peers == 0 {
						t.Errorf("the metric of node %d shows no split", i)
					}
				}
				c.Kill(1) // the other side's rejections must not end it either
				c.Restart(1)
				c.expectSplit()
				c.Kill(1)
				time.Sleep(3*time.Minute + time.Second)
				if c.splitAlarm(2) == nil {
					t.Error("the alarm outlasts the other side")
				}
			})
		})
	}
}

// TestMajorityRestartsBesideFence: a node of the majority meets the fence while its quorum is down.
func TestMajorityRestartsBesideFence(t *testing.T) {
	for _, when := range []string{"before the heal", "across the heal", "after the heal"} {
		t.Run(when, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := recoveredMinority(t, func(_ int, cfg *node.Config) { cfg.WaitWhenFenced = when == "across the heal" })
				if when == "after the heal" {
					c.HealNetwork()
					time.Sleep(noticed)
				}
				c.Kill(2)
				c.Kill(3)
				if when != "before the heal" {
					c.HealNetwork()
				}
				c.Restart(2)
				time.Sleep(noticed)
				c.HealNetwork()
				time.Sleep(3 * noticed)
				c.must(c.splitAlarm(2))
				c.Restart(3)
				c.expectSplit()
			})
		})
	}
}

// TestFenceStoresNothing: a node that has ended because of a fence keeps its identity and its data, even with the
// flags of a StatefulSet, and serves again with its quorum.
func TestFenceStoresNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := recoveredMinority(t, func(i int, cfg *node.Config) {
			if i == 2 {
				cfg.Join = []string{"10.0.0.1:2380"}
			}
		})
		c.Kill(2)
		c.Kill(3)
		c.HealNetwork()
		for range 2 {
			if err := c.Node(2).RestartToFail(noticed); !errors.Is(err, node.ErrFenced) {
				t.Fatalf("alone with the fence: %v", err)
			}
			c.must(c.Node(2).Stop())
		}
		c.Restart(2)
		c.Restart(3)
		c.expectSplit()
	})
}

// TestFenceStoresNothingWhileWaiting is TestFenceStoresNothing as the server is configured: the node waits for its
// quorum, however often it is restarted meanwhile.
func TestFenceStoresNothingWhileWaiting(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := recoveredMinority(t, func(i int, cfg *node.Config) {
			if cfg.WaitWhenFenced = true; i == 2 {
				cfg.Join = []string{"10.0.0.1:2380"}
			}
		})
		c.Kill(2)
		c.Kill(3)
		c.HealNetwork()
		for range 2 {
			c.must(c.Node(2).RestartToFail(3 * noticed))
			c.must(c.splitAlarm(2))
			c.must(c.Node(2).Stop())
		}
		c.Restart(2)
		c.Restart(3)
		c.expectSplit()
	})
}

// TestSplitOfSevenNodes recovers a minority with two of the placement group's voters. The majority keeps all its nodes,
// including those without a placement replica.
func TestSplitOfSevenNodes(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Seed: 1, Nodes: 7, Splits: 2})
		var voters []int
		c.must(c.eachRange(1, func(d *ids.Descriptor) error {
			for _, n := range c.all() {
				if _, ok := d.On(n.id); ok && d.ID == ids.PlacementRange {
					voters = append(voters, n.index)
				}
			}
			return nil
		}))
		minority := voters[:len(voters)/2]
		time.Sleep(time.Second)
		c.Partition(minority)
		time.Sleep(noticed)
		c.must(errorOf(c.recoverWith(context.Background(), minority[0], &pontoonpb.RecoveryRequest{RecreateEmpty: true})))
		c.HealNetwork()
		time.Sleep(3 * noticed)
		for i := 1; i <= 7; i++ {
			if !slices.Contains(minority, i) {
				c.must(c.splitAlarm(i))
			}
		}
	})
}

// TestLostNodesWithoutQuorumEnd: nodes that were only cut off, and need the survivors for a quorum, end when they meet
// the fence. That is not stored as a removal.
func TestLostNodesWithoutQuorumEnd(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 7, Splits: 6, Seed: 1, Configure: func(_ int, cfg *node.Config) {
			cfg.Balance.Paused = map[string]bool{"replicas": true}
		}})
		nodes := c.holders(1, Key(Keys/2))
		survivor, lost := nodes[0], nodes[1:]
		time.Sleep(time.Second)
		c.Partition(lost)
		time.Sleep(noticed)
		c.mayEnd(lost...)
		c.mustRecover(survivor)
		c.HealNetwork()
		time.Sleep(2 * noticed)
		for _, i := range lost {
			if err := c.Node(i).ended(); !errors.Is(err, node.ErrFenced) {
				t.Errorf("node %d: %v", i, err)
			}
		}
		c.awaitAllServe(noticed)
	})
}
