package multiraft

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/multiraft/transport"
	"github.com/pontoon-kv/pontoon/multiraft/transport/simnet"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// ledByOneWorker returns a cluster whose first node leads all ranges with a single worker. No range sleeps.
func ledByOneWorker(t *testing.T, ranges int) *cluster {
	c := newClusterWith(t, 3, ranges, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
		n.c.sleepless, n.adjust = true, func(cfg *Config) { cfg.Workers = 1 }
	})
	c.eventually(5*time.Second, "leaders", c.allLed)
	for _, r := range c.ranges {
		c.leader(r).host.Group(r).TransferLeader(1)
	}
	time.Sleep(time.Second)
	return c
}

// A node keeps its leaderships although each pass through its run queue takes more than an election timeout.
func TestBacklogCausesNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := ledByOneWorker(t, 80)
		defer c.close()
		n, end := c.nodes[0], time.Now().Add(5*time.Second)
		for _, r := range c.ranges {
			go func() {
				for time.Now().Before(end) {
					n.inspect(r, func(*Group, *machine) { time.Sleep(20 * time.Millisecond) })
				}
			}()
		}
		time.Sleep(7 * time.Second)
		for _, r := range c.ranges {
			if c.leader(r) != n {
				t.Fatalf("range %d has lost its leader", r)
			}
		}
	})
}

func TestStuckWorkerIsNoBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := ledByOneWorker(t, 5)
		defer c.close()
		n, resume := c.nodes[0], make(chan struct{})
		defer close(resume)
		go n.inspect(c.ranges[0], func(*Group, *machine) { <-resume })
		c.eventually(backlogTimeouts*n.host.cfg.ElectionTimeout, "a new leader for a waiting range", func() bool {
			return slices.ContainsFunc(c.ranges[1:], func(r ids.RangeID) bool { return c.leader(r) != n })
		})
	})
}

func TestBacklogHeartbeatRecipients(t *testing.T) {
	for name, tc := range map[string]struct {
		asleep, dead bool
		want         []ids.NodeID
	}{
		"awake":          {want: []ids.NodeID{2, 3}},
		"asleep":         {asleep: true},
		"node 3 is dead": {dead: true, want: []ids.NodeID{2}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var hide atomic.Bool
				c := newClusterWith(t, 3, 1, simnet.Options{Seed: 1, Delay: time.Millisecond}, func(n *testNode) {
					n.c.sleepless = !tc.asleep
					n.wrap = func(net transport.Transport) transport.Transport { return hidden{net, &hide} }
				})
				defer c.close()
				c.eventually(5*time.Second, "a leader", c.allLed)
				r, h := c.ranges[0], c.nodes[0].host
				c.leader(r).host.Group(r).TransferLeader(1)
				c.eventually(time.Minute, "node 1 leads", func() bool {
					s := h.Group(r).Status()
					return s.Role == Leader && s.Asleep == tc.asleep
				})
				hide.Store(tc.dead)
				out := newOutbox(h)
				addHeartbeats(out, h.Group(r))
				var got []ids.NodeID
				for _, n := range out.nodes {
					got = append(got, n.id)
				}
				if !slices.Equal(got, tc.want) {
					t.Errorf("heartbeats go to nodes %v, want %v", got, tc.want)
				}
			})
		})
	}
}
