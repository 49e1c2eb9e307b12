package sim

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/node"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestEventsRules applies the manual's example under writes, with a leader preference, and then loses a node that
// the rule needs. Another node stands in only once the rule has a fallback.
func TestEventsRules(t *testing.T) {
	runSeed(t, max(*seedFlag, 1), func(t *testing.T, seed uint64) {
		const events = "/registry/events/"
		c := New(t, Options{Seed: seed, Nodes: 8, Splits: 1, Configure: func(i int, cfg *node.Config) {
			cfg.Balance.RepairAfter = 10 * time.Second
			if i > 5 {
				cfg.Labels = map[string]string{"role": "events", "name": fmt.Sprint(i)}
			}
		}})
		stop := c.writeUnder(events, "/registry/pods/")
		eventsRule := rule.Rule{Prefix: events, Replicas: 3, Require: []string{"role=events"}, Leaders: []string{"name=7"}}
		for _, r := range []rule.Rule{
			eventsRule,
			{Prefix: "", Replicas: 5, Forbid: []string{"role=events"}},
		} {
			c.must(c.Node(2).Process().PutSetting(t.Context(), r.Setting(), r.Value()))
		}
		placed := func(eventNodes func(nodes []int) bool) error {
			return c.eachRange(1, func(d *ids.Descriptor) error {
				nodes := c.votersOf(d)
				own := string(d.Span.Start) == string(ids.UserKey([]byte(events))) && strings.HasSuffix(string(d.Span.End), "events0")
				if len(nodes) != len(d.Replicas) || own && !eventNodes(nodes) || !own && !slices.Equal(nodes, []int{1, 2, 3, 4, 5}) {
					return fmt.Errorf("%v has voters on the nodes %v", d, nodes)
				}
				return nil
			})
		}
		c.Eventually(time.Minute, "the rules are met", func() error {
			if states := c.ruleStates(); states != "met, met" || leads(c, 7) != 1 {
				return fmt.Errorf("the rules are %s, and node 7 leads %d ranges", states, leads(c, 7))
			}
			return placed(func(nodes []int) bool { return slices.Equal(nodes, []int{6, 7, 8}) })
		})
		stop()

		c.Kill(8)
		time.Sleep(30 * time.Second) // three times RepairAfter
		c.must(placed(func(nodes []int) bool { return slices.Equal(nodes, []int{6, 7, 8}) }))
		o, err := c.Node(1).Process().Admin().Overview(auth.AsNode(t.Context()), &pontoonpb.OverviewRequest{})
		c.must(err)
		if !strings.Contains(fmt.Sprint(o.Next), "placement rules exclude") {
			t.Errorf("status does not say why the replica is not replaced: %v", o.Next)
		}

		eventsRule.Fallback = true
		c.must(c.Node(2).Process().PutSetting(t.Context(), eventsRule.Setting(), eventsRule.Value()))
		c.Eventually(time.Minute, "another node stands in", func() error {
			return placed(func(nodes []int) bool { return len(nodes) == 3 && slices.Equal(nodes[1:], []int{6, 7}) })
		})
		o, err = c.Node(1).Process().Admin().Overview(auth.AsNode(t.Context()), &pontoonpb.OverviewRequest{})
		c.must(err)
		unmet := func(p *pontoonpb.Problem) bool { return p.Kind == "rule-unmet" && strings.Contains(p.Text, events) }
		few := func(p *pontoonpb.Problem) bool { return p.Kind == "range-few-replicas" }
		if states := c.ruleStates(); states != "met, cannot be met" || !slices.ContainsFunc(o.Problems, unmet) ||
			slices.ContainsFunc(o.Problems, few) {
			t.Errorf("the rules are %s, and the problems %v", states, o.Problems)
		}
	})
}

// writeUnder writes new keys below the prefixes until stop is called, which checks that none failed or was lost.
func (c *Cluster) writeUnder(prefixes ...string) (stop func()) {
	cli, written, stopping, done := c.Client(1, nil), 0, make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for ; ; written++ {
			select {
			case <-stopping:
				return
			case <-c.t.Context().Done():
				return
			case <-time.After(100 * time.Millisecond):
			}
			if _, err := cli.Put(c.t.Context(), fmt.Sprint(prefixes[written%len(prefixes)], written), "v"); err != nil {
				c.t.Errorf("write %d: %v", written, err)
			}
		}
	}()
	return func() {
		close(stopping)
		<-done
		r, err := cli.Get(c.t.Context(), "/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		c.must(err)
		if written == 0 || r.Count != int64(written) {
			c.t.Errorf("%d keys were written, and %d exist", written, r.Count)
		}
	}
}

// votersOf returns the sorted numbers of the nodes with a voter of a range.
func (c *Cluster) votersOf(d *ids.Descriptor) (nodes []int) {
	for _, n := range c.all() {
		if r, ok := d.On(n.id); ok && !r.Learner {
			nodes = append(nodes, n.index)
		}
	}
	return nodes
}

func (c *Cluster) ruleStates() string {
	p, err := c.Node(6).Process().Admin().Plan(auth.AsNode(context.Background()), &pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{}})
	if err != nil {
		return err.Error()
	}
	var states []string
	for _, r := range p.GetRules().GetRules() {
		states = append(states, r.State)
	}
	return strings.Join(states, ", ")
}
