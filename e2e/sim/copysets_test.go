package sim

import (
	"context"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
)

// scaleOut is a cluster that grows from three nodes.
type scaleOut struct {
	nodes, ranges, zones int
	fatal                float64 // the greatest share of node pairs whose loss may stop a range
	within               time.Duration
}

// TestCopysetsScaleOut grows a cluster with colocated leaders. It must balance quickly, onto few copysets, and stay
// at rest under a new placement leader. After the loss of a node, it must do so again.
func TestCopysetsScaleOut(t *testing.T) {
	longtest.Skip(t)
	sizes := []scaleOut{{nodes: 10, ranges: 60, zones: 1, fatal: 0.47, within: 30 * time.Second}}
	if *full {
		sizes = []scaleOut{
			{20, 300, 1, 0.25, 3 * time.Minute}, {20, 300, 3, 0.25, 3 * time.Minute}, {100, 1000, 1, 0.08, 3 * time.Minute},
		}
	}
	for _, s := range sizes {
		t.Run(fmt.Sprintf("nodes=%d,zones=%d", s.nodes, s.zones), func(t *testing.T) { runSeed(t, max(*seedFlag, 1), s.run) })
	}
}

func (s scaleOut) key(r int) []byte { return fmt.Appendf(nil, "w/%06d", r) }

func (s scaleOut) configure(i int, cfg *node.Config) {
	cfg.Labels = map[string]string{"zone": fmt.Sprint(i % s.zones)}
	cfg.Balance.RepairAfter = 10 * time.Second
	for r := 1; i <= 3 && r < s.ranges; r++ {
		cfg.InitialSplits = append(cfg.InitialSplits, s.key(r))
	}
	if *full && !*logFlag {
		cfg.Logger, cfg.OnLogWrite = zap.NewNop(), nil
	}
}

func (s scaleOut) run(t *testing.T, seed uint64) {
	c := New(t, Options{Seed: seed, Replicas: 3, Splits: -1, Drift: -1, Configure: s.configure})
	for r := range s.ranges {
		c.put(r, string(s.key(r)))
	}
	began := time.Now()
	for c.Size() < s.nodes {
		c.Join()
	}
	joined := time.Since(began)
	s.awaitBalance(c, "growth")
	t.Logf("the nodes took %v to join", joined)
	if took := time.Since(began); took > s.within {
		t.Errorf("the growth took %v, want at most %v", took, s.within)
	}

	before := s.generations(c)
	old := c.Sequencer()
	c.Kill(old)
	c.Restart(old)
	c.AwaitReady(time.Minute)
	time.Sleep(15 * time.Second)
	if after := s.generations(c); after != before {
		t.Errorf("a new placement leader made %d changes to a balanced cluster", after-before)
	}

	victim := c.Size()
	for victim == c.Sequencer() {
		victim--
	}
	c.Kill(victim)
	s.awaitBalance(c, "repair")
	for r := range s.ranges {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		got, err := c.Node(2).KV().Range(ctx, &pb.RangeRequest{Key: s.key(r)})
		if cancel(); err != nil || len(got.Kvs) != 1 {
			t.Fatalf("%s after the moves: %v, %v", s.key(r), got, err)
		}
	}
}

// TestRunsAreJoined: a bootstrap deals adjacent ranges to different nodes. They come together although the placement
// leader restarts halfway, and then stay where they are.
func TestRunsAreJoined(t *testing.T) {
	longtest.Skip(t)
	s := scaleOut{nodes: 6, ranges: 35, zones: 1, fatal: 1, within: 3 * time.Minute}
	runSeed(t, max(*seedFlag, 1), func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: s.nodes, Replicas: 3, Splits: -1, Drift: -1, Configure: func(_ int, cfg *node.Config) {
			s.configure(1, cfg)
			cfg.Balance.MergeAfter = 5 * time.Second
		}})
		for r := range s.ranges {
			c.put(r, string(s.key(r)))
		}
		time.Sleep(10 * time.Second)
		old := c.Sequencer()
		c.Kill(old)
		c.Restart(old)
		c.AwaitReady(time.Minute)
		for began, last := time.Now(), ids.Generation(0); last != s.generations(c); time.Sleep(15 * time.Second) {
			if last = s.generations(c); time.Since(began) > s.within {
				t.Fatalf("ranges still move after %v", s.within)
			}
		}
		c.must(s.balanced(c))
		nodes, boundaries := map[ids.RangeID]ids.NodeID{}, 0
		c.must(c.eachRange(2, func(d *ids.Descriptor) error {
			for _, r := range d.Replicas {
				nodes[d.ID] ^= r.Node // node IDs are hashes, so this identifies the set
			}
			return nil
		}))
		for r := range ids.RangeID(s.ranges - 1) {
			if id := ids.FirstUserRange + r; nodes[id] != nodes[id+1] {
				boundaries++
			}
		}
		if t.Logf("%d runs", boundaries+1); boundaries > s.ranges/3 {
			t.Errorf("%d of %d ranges are apart from their neighbors", boundaries, s.ranges)
		}
	})
}

// generations returns a number that grows with every change of a user range.
func (s scaleOut) generations(c *Cluster) (sum ids.Generation) {
	c.must(c.eachRange(2, func(d *ids.Descriptor) error {
		if d.ID != ids.PlacementRange {
			sum += d.Generation
		}
		return nil
	}))
	return sum
}

// awaitBalance waits until all live nodes have their share of the replicas, and checks what status reports.
// Status rates the ranges as the last plan saw them, so they must have been unchanged for longer than a plan lasts.
func (s scaleOut) awaitBalance(c *Cluster, what string) {
	c.t.Helper()
	began := time.Now()
	changed, last := began, s.generations(c)
	for {
		time.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		o, err := c.Node(2).Process().Admin().Overview(ctx, &pontoonpb.OverviewRequest{})
		cancel()
		c.must(err)
		for _, p := range o.Problems {
			if p.Kind == "replica-behind" {
				c.t.Fatalf("%s: status says: %s", what, p.Text)
			}
		}
		if now := s.generations(c); now != last {
			changed, last = time.Now(), now
		}
		if err = s.balanced(c); err == nil && len(o.UnderWay) == 0 && time.Since(changed) >= 2*time.Second {
			c.t.Logf("%s: balanced after %v; %d of %d pairs are fatal", what, changed.Sub(began), o.FatalPairs, o.NodePairs)
			if o.FatalPairs == 0 || float64(o.FatalPairs) > s.fatal*float64(o.NodePairs) {
				c.t.Errorf("%s: %d of %d pairs are fatal", what, o.FatalPairs, o.NodePairs)
			}
			return
		}
		if time.Since(began) > s.within {
			c.t.Fatalf("%s: after %v, with %d steps in flight: %v", what, s.within, len(o.UnderWay), err)
		}
	}
}

// balanced returns nil if no range is changing, and each node is within the tolerance of its zone's mean.
func (s scaleOut) balanced(c *Cluster) error {
	held, total := map[ids.NodeID]float64{}, 0.0
	err := c.eachRange(2, func(d *ids.Descriptor) error {
		if d.ID == ids.PlacementRange {
			return nil
		}
		if d.Voters() != 3 || len(d.Replicas) != 3 {
			return fmt.Errorf("%v has the replicas %v", d, d.Replicas)
		}
		for _, r := range d.Replicas {
			held[r.Node]++
			total++
		}
		return nil
	})
	inZone := make([]float64, s.zones)
	for _, n := range c.all() {
		if n.Up() {
			inZone[n.index%s.zones]++
		}
	}
	for _, n := range c.all() {
		want := 0.0
		if n.Up() {
			want = total / float64(s.zones) / inZone[n.index%s.zones]
		}
		if off := math.Abs(held[n.id] - want); err == nil && off >= 1 && off > 0.04*want {
			err = fmt.Errorf("node %d has %v replicas, want %.1f", n.index, held[n.id], want)
		}
	}
	return err
}
