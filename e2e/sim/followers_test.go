package sim

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/proto/ids"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestBadFollowerSparesItsZone reads and watches through a node whose zone has a follower of the range. The two run
// separately, so that each has to detect the fault.
func TestBadFollowerSparesItsZone(t *testing.T) {
	const ms = time.Millisecond
	for name, fault := range map[string]func(c *Cluster, follower int){
		"frozen":  (*Cluster).Suspend,
		"slow":    func(c *Cluster, follower int) { c.SlowNetwork(follower, 150*ms) },
		"lagging": func(c *Cluster, follower int) { c.SlowLink(c.Leader(RangeID(0)), follower, 300*ms, 0) },
		"cut off": func(c *Cluster, follower int) { c.Cut(c.Leader(RangeID(0)), follower) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c, use, follower, outsider := newFollowerZone(t)
				cl, ctx := c.Client(outsider, nil), t.Context()
				defer cl.Close()
				survive := func(what string, limit time.Duration, served func() int64, observe func()) {
					run := func(d time.Duration) (lost time.Duration) {
						for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * ms) {
							c.must(errorOf(cl.Put(ctx, Key(0), "v")))
							begun := time.Now()
							if observe(); time.Since(begun) > 30*ms {
								lost += time.Since(begun)
							}
						}
						return lost
					}
					if run(time.Second); served() == 0 {
						t.Fatalf("the follower serves no %s", what)
					}
					fault(c, follower)
					lost, before := run(5*time.Second), served()
					if t.Logf("%s were delayed by %v in all", what, lost); lost > limit {
						t.Errorf("want at most %v", limit)
					}
					c.Heal()
					for healed := time.Now(); served() == before; run(ms) {
						if time.Sleep(time.Second); time.Since(healed) > 3*time.Minute {
							t.Fatalf("%s have not returned to the follower", what)
						}
					}
				}
				survive("gets", 250*ms, use.gets.Load, func() { c.must(errorOf(cl.Get(ctx, Key(0)))) })
				events := cl.Watch(ctx, Key(0), clientv3.WithCreatedNotify())
				<-events
				survive("events", 3500*ms, use.feeds.Load, func() {
					if resp := <-events; len(resp.Events) != 1 {
						t.Fatalf("got %+v, want one event", resp)
					}
				})
			})
		})
	}
}

// TestLeaderCountsDivertedReads: placement learns of the reads that followers serve.
func TestLeaderCountsDivertedReads(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const rounds = 50
		c, use, _, outsider := newFollowerZone(t)
		cl := c.Client(outsider, nil)
		defer cl.Close()
		for range rounds {
			c.must(errorOf(cl.Get(t.Context(), Key(0))))
			c.must(errorOf(cl.Get(t.Context(), Key(0), clientv3.WithPrefix())))
		}
		var reads int64
		for _, s := range c.Node(c.Leader(RangeID(0))).Process().Statuses() {
			if s.Descriptor.ID == RangeID(0) {
				reads = s.Reads
			}
		}
		if diverted := use.gets.Load() + use.parts.Load(); diverted < 2*rounds-1 || reads < 2*rounds || reads >= 3*rounds {
			t.Errorf("of %d reads, the follower served %d, and the leader counted %d", 2*rounds, diverted, reads)
		}
	})
}

// newFollowerZone returns a cluster with one user range. The zone of follower and outsider has neither its leader nor the
// sequencer.
func newFollowerZone(t *testing.T) (c *Cluster, use *followerUse, follower, outsider int) {
	use = &followerUse{}
	c = New(t, Options{Seed: 1, Nodes: 6, Splits: -1, Delay: time.Millisecond, NoRelay: AllNodes, Configure: func(i int, cfg *node.Config) {
		cfg.Labels = map[string]string{}
		use.attach(i, cfg)
	}})
	use.cluster.Store(c)
	c.holdLeaders()
	c.must(c.eachRange(1, func(d *ids.Descriptor) error {
		for i := 1; i <= c.Size() && d.ID == RangeID(0); i++ {
			if _, has := d.On(c.Node(i).ID()); has && i%3 != c.Leader(d.ID)%3 && i%3 != c.Sequencer()%3 {
				follower, outsider = i, (i+2)%6+1
			}
		}
		return nil
	}))
	return c, use, follower, outsider
}
