package disks

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/e2e/sim"
	"github.com/pontoon-kv/pontoon/internal/testing/diskmodel"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// slowDown replaces the latencies of a node's disk that are not zero in s.
func (c *cluster) slowDown(i int, s diskmodel.Speed) {
	slow := c.speed
	slow.Read, slow.Sync = cmp.Or(s.Read, slow.Read), cmp.Or(s.Sync, slow.Sync)
	c.disk(i).SetSpeed(slow)
}

// slowNodes returns what status says about slow nodes.
func (c *cluster) slowNodes() (texts []string) {
	o, err := c.Node(c.follower()).Process().Admin().Overview(c.t.Context(), &pontoonpb.OverviewRequest{})
	must(c.t, err)
	for _, p := range o.Problems {
		if p.Kind == "node-slow" {
			texts = append(texts, p.Text)
		}
	}
	return texts
}

func (c *cluster) expectEvicted(i int, kind string) {
	c.t.Helper()
	got, want := c.slowNodes(), fmt.Sprintf("n%d is slow: disk %s latency", i, kind)
	if len(got) != 1 || !strings.HasPrefix(got[0], want) || !strings.HasSuffix(got[0], "leads no ranges") || c.Sequencer() == i {
		c.t.Errorf("status says %q and node %d is the sequencer; want %q, and no leaders there", got, c.Sequencer(), want)
	}
}

// TestTargetSlowDisk slows one disk of twelve. Its node leads cold ranges, but has no clients and does not lead hotKey.
func TestTargetSlowDisk(t *testing.T) {
	const ms = time.Millisecond
	for _, tc := range []struct {
		kind string
		slow diskmodel.Speed
	}{
		{"sync", diskmodel.Speed{Sync: 200 * ms}}, {"sync", diskmodel.Speed{Sync: 50 * ms}},
		{"read", diskmodel.Speed{Read: 50 * ms}}, {"read", diskmodel.Speed{Read: 200 * ms}},
	} {
		t.Run(fmt.Sprint(tc.kind, tc.slow.Read+tc.slow.Sync), func(t *testing.T) {
			measured(t, setup{nodes: 12, ranges: 48, policy: node.LeadersSpread}, func(c *cluster) {
				at := c.follower()
				spared := []int{0, at, c.Sequencer(), c.Leader(sim.RangeID(c.ranges))}
				for r := 0; slices.Contains(spared, c.shunned); r++ {
					c.shunned = c.Leader(sim.RangeID(r))
				}
				updates, gets := c.offer(100, c.put(c.anyKey)), c.offer(100, c.get(c.anyKey))
				window := func(d time.Duration) bystanders {
					stop := c.bystanders(at)
					time.Sleep(d)
					return stop()
				}
				normal := window(4 * time.Second)
				c.slowDown(c.shunned, tc.slow)
				deadline := time.After(15 * time.Second)
				c.t.Log("healthy:", normal, "\nslow:", window(2*time.Second))
				<-deadline
				c.expectEvicted(c.shunned, tc.kind)
				after := window(4 * time.Second)
				c.t.Log("after 15s:", after, "\nall updates:", updates(), "\nall gets:", gets())
				atMost(c.t, "p99 of a prefix watch after 15s", after.events.p99(), 2*normal.events.p99())
			})
		})
	}
}

// TestSlowDiskOfSequencer slows the only disk that has reads. The cluster then idles, so that only probes can tell
// whether the disk has recovered.
func TestSlowDiskOfSequencer(t *testing.T) {
	for _, tc := range []struct {
		kind string
		slow diskmodel.Speed
	}{
		{"sync", diskmodel.Speed{Sync: 30 * time.Millisecond}}, {"read", diskmodel.Speed{Read: 30 * time.Millisecond}},
		{"read", diskmodel.Speed{Read: 20 * time.Second}},
	} {
		t.Run(fmt.Sprint(tc.kind, tc.slow.Read+tc.slow.Sync), func(t *testing.T) {
			measured(t, setup{keys: *keysFlag / 4}, func(c *cluster) {
				time.Sleep(20 * time.Second) // the followers' measurements expire
				c.shunned = c.Sequencer()
				updates := c.offer(20, c.put(c.anyKey))
				time.Sleep(3 * time.Second)
				c.slowDown(c.shunned, tc.slow)
				time.Sleep(15 * time.Second)
				c.expectEvicted(c.shunned, tc.kind)
				c.t.Log("updates:", updates())
				time.Sleep(70 * time.Second)
				c.expectEvicted(c.shunned, tc.kind)

				c.disk(c.shunned).SetSpeed(c.speed)
				time.Sleep(tc.slow.Read + time.Minute)
				if slow := c.slowNodes(); len(slow) > 0 {
					c.t.Errorf("the disk has recovered, but status says %q", slow)
				}
				atMost(c.t, "probes after the recovery", c.cost(func() { time.Sleep(30 * time.Second) }).Under("probeRead").Ops, 0)
			})
		})
	}
}

// TestDisksThatKeepTheirLeaders has latencies that would be no better on another node.
func TestDisksThatKeepTheirLeaders(t *testing.T) {
	for _, tc := range []struct {
		name    string
		speed   diskmodel.Speed
		clients int
	}{
		{"saturated", diskmodel.Speed{Read: time.Millisecond, Sync: 2 * time.Millisecond, IOPS: 700}, 32},
		{"all slow", diskmodel.Speed{Read: 50 * time.Millisecond, Sync: 2 * time.Millisecond}, 2},
	} {
		t.Run(tc.name, func(t *testing.T) {
			// The default policy would spread the leaders of a saturated disk, which is not an eviction.
			measured(t, setup{keys: *keysFlag / 4, policy: node.LeadersGathered}, func(c *cluster) {
				c.closed(1, 4*time.Second, 0, c.get(c.anyKey)) // every node has measured a fast disk
				for i := range c.nodes {
					c.disk(i + 1).SetSpeed(tc.speed)
				}
				elections, leader := c.elections(), c.Sequencer()
				gets := c.succeed(c.closed(tc.clients, 15*time.Second, 0, func(ctx context.Context) error {
					return c.page(leader, c.anyKey(), nil, 0, 0)(ctx)
				}))
				atLeast(c.t, "median get", gets.percentile(50), 20*time.Millisecond)
				if slow := c.slowNodes(); len(slow) > 0 || c.elections() > elections {
					c.t.Errorf("%d leaders have moved; status says %q", c.elections()-elections, slow)
				}
			})
		})
	}
}
