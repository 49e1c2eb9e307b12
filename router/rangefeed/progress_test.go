package rangefeed

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/router"
)

// silence makes the node's replicas stop calling their subscribers.
func (f *fakeFeeds) silence() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.subs = nil
}

// TestFeedMustShowProgress: a broken feed ends although nobody asks for claims, and the next one works. Node 1 leads.
func TestFeedMustShowProgress(t *testing.T) {
	silence := func(_ *fakeCluster, n *fakeNode) { n.feeds.silence() }
	for name, x := range map[string]struct {
		watching, feeding ids.NodeID
		fault             func(c *fakeCluster, feeding *fakeNode)
		want              error
	}{
		"healthy":         {5, 2, func(*fakeCluster, *fakeNode) {}, nil},
		"local follower":  {2, 2, func(c *fakeCluster, _ *fakeNode) { c.Lag = time.Hour }, errBehind},
		"remote follower": {5, 2, silence, errBehind},
		"local leader":    {1, 1, silence, errStuck},
		"remote leader":   {5, 1, silence, errStuck},
		"missed split":    {2, 2, func(c *fakeCluster, _ *fakeNode) { c.Split("a5") }, errObsolete},
		"lost poll": {5, 1, func(_ *fakeCluster, n *fakeNode) {
			src := n.feeds.source
			src.mu.Lock()
			defer src.mu.Unlock()
			for _, out := range src.mu.served {
				out.mu.Lock()
				out.mu.polls = nil
				out.mu.Unlock()
			}
		}, errStuck},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(c *fakeCluster) {
				n := c.nodes[x.watching]
				d, sink, _ := n.subscribe(t, "a")
				if x.watching != x.feeding {
					sink = &fakeSink{}
					if _, err := n.feeds.source.subscribeAt(context.Background(), x.feeding, d, sink); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(tellEvery / 2)
				x.fault(c, c.nodes[x.feeding])
				c.nodes[1].Put(t, "a", "1")
				if time.Sleep((probeTicks+1)*tellEvery + behindMax); x.want == errStuck {
					time.Sleep(stuckMax - behindMax)
				}
				if _, _, over, bad := sink.state(); over != x.want || bad != nil {
					t.Errorf("ended with %v (%v), want %v", over, bad, x.want)
				}
				_, sink, _ = n.subscribe(t, "a")
				c.nodes[1].Put(t, "a", "2")
				time.Sleep(time.Second)
				if events, _, over, _ := sink.state(); len(events) != 1 {
					t.Errorf("the next feed has %d events, and ended with %v", len(events), over)
				}
			})
		})
	}
}

// TestNarrowFeedShowsProgress: writes to other keys do not make a feed look stuck.
func TestNarrowFeedShowsProgress(t *testing.T) {
	bubble(t, func(c *fakeCluster) {
		sink := &fakeSink{}
		c.nodes[5].claim(t, c.Ranges()[0])
		defer c.subscribeToA1(t, sink).Cancel()
		time.Sleep(hurryFor)
		calls := c.nodes[5].Calls(router.CallFeed)
		for range 200 {
			c.nodes[1].Put(t, "a", "v")
			time.Sleep(100 * time.Millisecond)
		}
		calls = c.nodes[5].Calls(router.CallFeed) - calls
		if _, _, over, _ := sink.state(); over != nil || calls > 40 {
			t.Errorf("%d calls for 200 writes in 20 s, ended with %v", calls, over)
		}
	})
}

// TestFeedWithoutClaims: if probes fail, the hub is told. The feed is replaced unless the range has lost quorum.
func TestFeedWithoutClaims(t *testing.T) {
	for _, quorum := range []bool{false, true} {
		bubble(t, func(c *fakeCluster) {
			var failing atomic.Bool
			c.nodes[1].OnConfirm = func() (<-chan struct{}, error) {
				if failing.Load() {
					return nil, &ids.UnavailableError{Reason: "stopped"}
				}
				return nil, nil
			}
			src := c.nodes[2].feeds.source
			d, sink, _ := c.nodes[2].subscribe(t, "a")
			if time.Sleep(time.Minute); src.MayLackQuorum(d) {
				t.Error("an idle feed is suspect")
			}
			failing.Store(true)
			c.nodes[1].Dead.Store(!quorum)
			c.nodes[3].Dead.Store(!quorum)
			if time.Sleep((probeTicks+1)*tellEvery + behindMax); !src.MayLackQuorum(d) {
				t.Error("a feed without claims is not suspect")
			}
			time.Sleep(stuckMax)
			if _, _, over, _ := sink.state(); (over != nil) != quorum {
				t.Errorf("quorum %v: ended with %v", quorum, over)
			}
		})
	}
}

// TestProbesTakeTurns: with many ranges, the rate of probes is bounded, and none is left out.
func TestProbesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rounds = 3
		m := monitor{ranges: map[ids.RangeID]*monitoredRange{}}
		for id := range ids.RangeID(rounds * probesMax) {
			m.add(&monitoredFeed{desc: &ids.Descriptor{ID: id}, position: func() (uint64, bool) { return 0, true }})
		}
		probed := map[ids.RangeID]bool{}
		for range rounds * probeTicks {
			time.Sleep(tellEvery)
			for _, d := range m.check(nil).probes {
				if probed[d.ID] {
					t.Fatalf("range %d is probed twice", d.ID)
				}
				probed[d.ID] = true
				m.probed(&router.Claimed{Range: d, By: 1})
			}
		}
		if len(probed) != len(m.ranges) {
			t.Errorf("%d of %d ranges were probed", len(probed), len(m.ranges))
		}
	})
}
