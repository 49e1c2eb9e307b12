package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// degradations returns the slow nodes and the broken links that the status of the cluster names.
func (c *Cluster) degradations(through int) string {
	var found []string
	c.run(through, operation{"status", func(ctx context.Context, p *node.Node) error {
		o, err := p.Admin().Overview(ctx, &pontoonpb.OverviewRequest{})
		for _, problem := range o.GetProblems() {
			if problem.Kind == "node-slow" || problem.Kind == "link-broken" {
				found = append(found, problem.Text)
			}
		}
		return err
	}}, 10*time.Second)
	return strings.Join(found, "\n")
}

// expectStatus fails the test unless status names exactly one degradation, which starts with want, or none if
// want is empty.
func (c *Cluster) expectStatus(through int, want string) {
	c.t.Helper()
	got := c.degradations(through)
	if !strings.HasPrefix(got, want) || want == "" && got != "" || strings.Contains(got, "\n") {
		c.t.Fatalf("status names %q, want %q", got, want)
	}
}

// led returns how many ranges node i leads.
func (c *Cluster) led(i int) (n int) {
	for _, s := range c.Node(i).Process().Statuses() {
		if s.Leader == c.Node(i).ID() {
			n++
		}
	}
	return n
}

// TestBrokenLink cuts the link between two nodes that lead ranges. Both serve, with a relay or without.
func TestBrokenLink(t *testing.T) {
	for name, noRelay := range map[string]func(int) bool{"relayed": nil, "no relay": AllNodes} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				c := New(t, Options{Seed: seed, Nodes: 5, Splits: 9, Policy: node.LeadersSpread, NoRelay: noRelay})
				w := c.StartClients(ClientOptions{Clients: -1})
				time.Sleep(5 * time.Second)
				s := c.Sequencer()
				a, b := s%5+1, (s+1)%5+1
				c.Cut(a, b)
				c.Cut(b, a)
				time.Sleep(20 * time.Second)
				want := fmt.Sprintf("the link between n%d and n%d is broken", min(a, b), max(a, b))
				if noRelay == nil {
					want += ": traffic is relayed through n"
				}
				c.expectStatus(a, want)
				c.checkServes(w, a, false)
				c.checkServes(w, b, false)
				c.Heal()
				time.Sleep(10 * time.Second)
				c.expectStatus(a, "")
			})
		})
	}
}

// p99 returns the 99th percentile of a put followed by a list through node i, and of the further wait for the
// put's event in a watch.
func (c *Cluster) p99(i int, s *WatchStream) (requests, event time.Duration) {
	var took, waited []time.Duration
	for k := range 200 {
		began := time.Now()
		c.run(i, operation{"put and list", func(ctx context.Context, p *node.Node) error {
			put, err := p.KV().Put(ctx, &pb.PutRequest{Key: []byte(Key(k % Keys))})
			if err == nil {
				_, err = p.KV().Range(ctx, &pb.RangeRequest{Key: []byte(keysStart), RangeEnd: []byte(keysEnd)})
			}
			took, began = append(took, time.Since(began)), time.Now()
			for seen := int64(0); err == nil && seen < put.Header.Revision; {
				select {
				case r := <-s.Responses:
					for _, ev := range r.Events {
						seen = ev.Kv.ModRevision
					}
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
			return err
		}}, 10*time.Second)
		waited = append(waited, time.Since(began))
	}
	slices.Sort(took)
	slices.Sort(waited)
	return took[len(took)*99/100-1], waited[len(waited)*99/100-1]
}

// TestSlowNode makes one node of five slow, a follower or the sequencer's. Within 30 seconds it leads nothing,
// status names it, and latency on a healthy node is within twice the normal. Once it has recovered, it leads
// again.
func TestSlowNode(t *testing.T) {
	longtest.Skip(t)
	for name, slowDown := range map[string]func(c *Cluster, i int) (undo func()){
		"cpu": func(c *Cluster, i int) func() { return c.Starve(i, 30*time.Millisecond, 500*time.Millisecond) },
		"disk": func(c *Cluster, i int) func() {
			c.SlowDisk(i, 200*time.Millisecond)
			return c.Heal
		},
		"network": func(c *Cluster, i int) func() {
			c.SlowNetwork(i, 100*time.Millisecond)
			return c.Heal
		},
	} {
		t.Run(name, func(t *testing.T) {
			seeds(t, func(t *testing.T, seed uint64) {
				// Without the random long syncs, the percentile depends on the slow node alone.
				c := New(t, Options{Seed: seed, Nodes: 5, Splits: 9, Policy: node.LeadersSpread, Sync: -1})
				time.Sleep(3 * time.Second)
				slow := (c.Sequencer()+int(seed%5))%5 + 1
				healthy := slow%5 + 1
				s, err := c.Node(healthy).Watch(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				defer s.Close()
				s.reqs <- watchAll()
				<-s.Responses
				normal, _ := c.p99(healthy, s)
				idle := healthy%5 + 1 // it learns the leaders now, and makes no request while they move
				for k := range Keys {
					putWithin(t, c, idle, Key(k), time.Second)
				}
				undo := slowDown(c, slow)
				for k, end := 0, time.Now().Add(30*time.Second); time.Now().Before(end); k++ {
					putWithin(t, c, healthy, Key(k%Keys), 10*time.Second)
					time.Sleep(100 * time.Millisecond)
				}
				c.expectStatus(healthy, fmt.Sprintf("n%d is slow", slow))
				if n := c.led(slow); n > 0 || c.Sequencer() == slow {
					t.Errorf("the slow node %d leads %d ranges; node %d is the sequencer", slow, n, c.Sequencer())
				}
				for k := range Keys {
					putWithin(t, c, idle, Key(k), 25*time.Millisecond)
				}
				if now, event := c.p99(healthy, s); now > 2*normal || event > 50*time.Millisecond {
					t.Errorf("p99 is %v, and was %v; events take another %v", now, normal, event)
				}
				undo()
				time.Sleep(70 * time.Second)
				if c.expectStatus(healthy, ""); c.led(slow) == 0 {
					t.Error("the node has recovered and leads nothing")
				}
			})
		})
	}
}

// TestNoFalseAlarms: status names no slow node and no broken link in a cluster that is slow as a whole, nor
// when a node is down for a while and returns.
func TestNoFalseAlarms(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 5, Delay: 40 * time.Millisecond, Jitter: 80 * time.Millisecond})
		for i := 1; i <= 5; i++ {
			c.SlowDisk(i, 100*time.Millisecond)
		}
		c.StartClients(ClientOptions{Clients: 2, Think: 300 * time.Millisecond})
		time.Sleep(3 * time.Second)
		s := c.Sequencer()
		observe := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(250 * time.Millisecond) {
				c.expectStatus(s, "")
			}
		}
		observe(10 * time.Second)
		c.Kill(s%5 + 1)
		observe(time.Duration(1+seed%15) * time.Second)
		c.Restart(s%5 + 1)
		observe(15 * time.Second)
	})
}

// TestSessionOverSlowNetwork: a node opens a session with the sequencer although its round trips take longer
// than the first attempt waits.
func TestSessionOverSlowNetwork(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed})
		time.Sleep(2 * time.Second)
		slow := c.Sequencer()%3 + 1
		c.Isolate(slow)
		c.SlowNetwork(slow, 270*time.Millisecond)
		time.Sleep(5 * time.Second)
		c.Reconnect(slow)
		c.Eventually(time.Minute, "a linearizable member list", func() error {
			req := &pb.MemberListRequest{Linearizable: true}
			return errorOf(c.Node(slow).Process().Cluster().MemberList(t.Context(), req))
		})
	})
}

// TestStarvedSequencerIsReported: the sequencer's node runs a tenth of the time.
func TestStarvedSequencerIsReported(t *testing.T) {
	seeds(t, func(t *testing.T, seed uint64) {
		c := New(t, Options{Seed: seed, Nodes: 5, Splits: 1})
		time.Sleep(12 * time.Second)
		starved := c.Sequencer()
		status := func() (o *pontoonpb.OverviewResponse) {
			c.run(starved%5+1, operation{"status", func(ctx context.Context, p *node.Node) (err error) {
				o, err = p.Admin().Overview(ctx, &pontoonpb.OverviewRequest{})
				return err
			}}, 10*time.Second)
			return o
		}
		if o := status(); len(o.Problems)+len(o.Warnings) > 0 {
			t.Fatalf("a healthy cluster has the findings %v %v", o.Problems, o.Warnings)
		}
		defer c.Starve(starved, 50*time.Millisecond, 500*time.Millisecond)()
		c.Eventually(12*time.Second, "status names the node", func() error {
			o := status()
			if !slices.ContainsFunc(append(o.Problems, o.Warnings...), func(p *pontoonpb.Problem) bool { return p.Node == uint64(c.Node(starved).id) }) {
				return fmt.Errorf("the verdict is %q", o.Verdict)
			}
			return nil
		})
	})
}
