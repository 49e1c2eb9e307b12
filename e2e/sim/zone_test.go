package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// zoned starts a cluster with a replica of each range on every node. zones has a letter for each node.
func zoned(t *testing.T, zones string, splits int, cpus func(i int) float64) *Cluster {
	c := New(t, Options{Seed: 1, Nodes: len(zones), Replicas: -1, Splits: splits, Configure: func(i int, cfg *node.Config) {
		cfg.Labels = map[string]string{"zone": zones[i-1 : i]}
		if cpus != nil {
			cfg.CPUs = func() (used, all float64) { return cpus(i), 1 }
		}
	}})
	time.Sleep(6 * time.Second)
	return c
}

func (c *Cluster) prefer(zone string) {
	c.must(c.Node(1).Process().PutSetting(context.Background(), "balance", fmt.Appendf(nil, `{"preferredZone": %q}`, zone)))
}

// ledOnlyBy returns a condition: these nodes have the sequencer and all leaders, and each has some.
func (c *Cluster) ledOnlyBy(nodes ...int) func() error {
	return func() error {
		if s := c.Sequencer(); !slices.Contains(nodes, s) {
			return fmt.Errorf("node %d is the sequencer", s)
		}
		for i := 1; i <= c.Size(); i++ {
			if n := leads(c, i); n > 0 != slices.Contains(nodes, i) {
				return fmt.Errorf("node %d leads %d ranges", i, n)
			}
		}
		return nil
	}
}

func (c *Cluster) advice() (text string) {
	o, err := c.Node(1).Process().Admin().Overview(auth.AsNode(context.Background()), &pontoonpb.OverviewRequest{})
	c.must(err)
	for _, a := range o.GetAdvice() {
		text += a.Text
	}
	return text
}

// staysAway fails the test if node i becomes the sequencer within d.
func (c *Cluster) staysAway(i int, d time.Duration, why string) {
	c.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		if c.Sequencer() == i {
			c.t.Fatalf("node %d is the sequencer %s", i, why)
		}
	}
}

// TestPreferredZone: the sequencer and the leaders move to the zone. They yield to an operator and to a
// failure, and return only after a minute of health.
func TestPreferredZone(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := zoned(t, "abc", 1, nil)
		c.prefer("rack=nowhere")
		time.Sleep(3 * time.Second)
		if got := c.advice(); !strings.Contains(got, "no node has the label rack=nowhere") {
			t.Errorf("advice: %q", got)
		}
		c.prefer("c")
		c.Eventually(30*time.Second, "leaders in the zone", c.ledOnlyBy(3))
		if got := c.advice(); got != "" {
			t.Errorf("advice: %q", got)
		}

		move := &pb.MoveLeaderRequest{TargetID: uint64(c.Node(2).ID())}
		c.must(errorOf(c.Node(3).Process().Maintenance().MoveLeader(auth.AsNode(t.Context()), move)))
		time.Sleep(time.Second)
		c.staysAway(3, 55*time.Second, "right after move-leader")
		c.Eventually(40*time.Second, "leaders return after move-leader", c.ledOnlyBy(3))

		for range 3 {
			c.Isolate(3)
			time.Sleep(8 * time.Second)
			c.Reconnect(3)
			time.Sleep(2 * time.Second)
			c.staysAway(3, 25*time.Second, "while its zone flaps")
		}
		c.Eventually(time.Minute, "leaders return to a stable zone", c.ledOnlyBy(3))

		c.SetState(1, 3, pontoonpb.NodeState_NODE_DRAINING)
		time.Sleep(10 * time.Second)
		c.staysAway(3, 70*time.Second, "while it is drained")
		if got := c.advice(); leads(c, 3) > 0 || !strings.Contains(got, "no node in the preferred zone zone=c can lead") {
			t.Errorf("the drained node leads %d ranges; advice: %q", leads(c, 3), got)
		}
	})
}

// TestPreferredZoneSpreads: leaders spread within the zone, and beyond it only if all its nodes are saturated.
// A slow node hands over to another one in the zone.
func TestPreferredZoneSpreads(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var busy [6]atomic.Bool
		c := zoned(t, "aabcc", 9, func(i int) float64 {
			if busy[i].Load() {
				return 1
			}
			return 0.05
		})
		c.prefer("zone=c")
		c.Eventually(30*time.Second, "leaders in the zone", c.ledOnlyBy(4))
		c.SlowNetwork(4, 150*time.Millisecond)
		c.Eventually(time.Minute, "a slow node hands over", c.ledOnlyBy(5))
		c.Heal()
		time.Sleep(50 * time.Second) // until node 4 no longer counts as slow
		busy[5].Store(true)
		c.Eventually(2*time.Minute, "leaders spread within the zone", c.ledOnlyBy(4, 5))
		time.Sleep(20 * time.Second)
		c.must(c.ledOnlyBy(4, 5)())
		busy[4].Store(true)
		c.Eventually(time.Minute, "leaders spread beyond the zone", c.ledOnlyBy(1, 2, 3, 4, 5))
	})
}
