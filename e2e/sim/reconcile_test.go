package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/prometheus/client_golang/prometheus"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// awaitReconciled waits until every range has its voters, and each running node has exactly the replicas that
// the directory lists, all of them working.
func awaitReconciled(c *Cluster, through int, within time.Duration) {
	c.Eventually(within, "the replicas match the directory", func() error {
		type replica struct {
			r  ids.RangeID
			id ids.ReplicaID
		}
		running := map[replica]bool{}
		for _, n := range c.all() {
			if p := n.Process(); p != nil {
				for _, s := range p.Statuses() {
					running[replica{s.Descriptor.ID, s.Raft.Replica}] = !s.Raft.Stopped
				}
			}
		}
		err := c.eachRange(through, func(d *ids.Descriptor) error {
			for _, r := range d.Replicas {
				if d.Voters() < 3 || d.ID != ids.PlacementRange && !running[replica{d.ID, r.Replica}] {
					return fmt.Errorf("%v lacks a working replica: %v", d, d.Replicas)
				}
				delete(running, replica{d.ID, r.Replica})
			}
			return nil
		})
		if err == nil && len(running) > 0 {
			return fmt.Errorf("unlisted replicas: %v", running)
		}
		return err
	})
}

// watchThrough watches a key through a node. The returned function waits for the event of a value.
func watchThrough(t *testing.T, cli *clientv3.Client, key string) (expect func(value string)) {
	events := cli.Watch(clientv3.WithRequireLeader(t.Context()), key, clientv3.WithCreatedNotify(), clientv3.WithPrevKV())
	<-events
	return func(value string) {
		t.Helper()
		select {
		case resp := <-events:
			if len(resp.Events) != 1 || string(resp.Events[0].Kv.Value) != value || resp.Events[0].PrevKv == nil {
				t.Fatalf("got %v (%v), want the event of %q", resp.Events, resp.Err(), value)
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("no event for %q", value)
		}
	}
}

// TestSleeperMissesItsRemoval: a sleeping follower never hears from its range again. It is deleted all the same,
// without a request that would reveal it, and even if the range no longer exists.
func TestSleeperMissesItsRemoval(t *testing.T) {
	for name, merge := range map[string]bool{"moved": false, "merged away": true} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Nodes: 5, Replicas: 5, Splits: -1, Configure: func(_ int, cfg *node.Config) {
					cfg.Balance.Paused = map[string]bool{"repair": true, "leaders": true}
				}})
				mustPut(t, c, 1, "z", "0")
				reply, err := c.Node(1).Process().Split(t.Context(), []byte("m"))
				c.must(err)
				time.Sleep(3 * time.Second)
				right := ids.RangeID(reply.Ranges[1].Id)
				leader := c.Leader(right)
				sleeper := slices.DeleteFunc(c.holders(1, "z"), func(i int) bool { return i == leader || i == c.Leader(RangeID(0)) })[0]
				for _, n := range c.all() {
					if n.index != sleeper {
						c.net.MuteRange(n.id, c.Node(sleeper).id, right)
					}
				}
				p := c.Node(leader).Process()
				for _, key := range []string{"a", "z"} {
					c.must(errorOf(p.ChangeReplicas(t.Context(), []byte(key),
						&pontoonpb.ChangeReplicasRequest{Remove: []uint64{uint64(c.Node(sleeper).id)}})))
				}
				if merge {
					c.must(errorOf(p.Merge(t.Context(), []byte("a"))))
				}
				time.Sleep(time.Second) // for the directory
				awaitReconciled(c, leader, 5*time.Second)
			})
		})
	}
}

// TestReplacedPlacementVoterReturns: the voter needs three confirmations of its removal, and knows only two voters.
func TestReplacedPlacementVoterReturns(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		var metrics *prometheus.Registry
		c := New(t, Options{Seed: seed, Splits: -1, Configure: func(i int, cfg *node.Config) {
			cfg.Balance.RepairAfter = 5 * time.Second
			if i == 3 {
				metrics = prometheus.NewRegistry()
				cfg.Registerer, cfg.Gatherer = metrics, metrics
			}
		}})
		mustPut(t, c, 1, "k", "0")
		if placementReplicasIn(c, metrics) != 1 {
			t.Fatal("node 3 has no placement replica")
		}
		c.Kill(3)
		for range 3 {
			c.Join()
		}
		c.Eventually(time.Minute, "node 3 is replaced", func() error {
			return c.eachRange(1, func(d *ids.Descriptor) error {
				if _, there := d.On(c.Node(3).id); there || d.ID == ids.PlacementRange && d.Voters() != 5 {
					return fmt.Errorf("%v has %v", d, d.Replicas)
				}
				return nil
			})
		})
		c.Restart(3)
		time.Sleep(10 * time.Second)
		cli := c.Client(3, nil)
		defer cli.Close()
		expect := watchThrough(t, cli, "k")
		mustPut(t, c, 3, "k", "1")
		expect("1")
		if placementReplicasIn(c, metrics) != 0 {
			t.Error("node 3 still runs its placement replica")
		}
	})
}

func placementReplicasIn(c *Cluster, metrics *prometheus.Registry) (count float64) {
	families, err := metrics.Gather()
	c.must(err)
	for _, f := range families {
		for _, m := range f.Metric {
			if f.GetName() == "pontoon_raft_groups" && m.Label[0].GetValue() == "placement" {
				count += m.GetGauge().GetValue()
			}
		}
	}
	return count
}
