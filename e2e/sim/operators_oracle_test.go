package sim

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The oracle of TestOperators. It shares no logic with the planner, and takes only the descriptors from the cluster.

func (w *world) voters(d *ids.Descriptor) (nodes []int) {
	for _, r := range d.Replicas {
		if !r.Learner {
			nodes = append(nodes, w.index(r.Node))
		}
	}
	slices.Sort(nodes)
	return nodes
}

// survives reports whether every range has a majority without some nodes and those that are down.
func (w *world) survives(ranges []*ids.Descriptor, failed []int) bool {
	for _, d := range ranges {
		voters := w.voters(d)
		all := len(voters)
		if 2*len(slices.DeleteFunc(voters, func(i int) bool { return !w.Node(i).Up() || slices.Contains(failed, i) })) <= all {
			return false
		}
	}
	return true
}

// nodesTolerated tries every set of live nodes.
func (w *world) nodesTolerated(ranges []*ids.Descriptor) int {
	live := w.live()
	least := len(live)
	for set := range 1 << len(live) {
		var failed []int
		for bit, i := range live {
			if set>>bit&1 == 1 {
				failed = append(failed, i)
			}
		}
		if !w.survives(ranges, failed) {
			least = min(least, len(failed))
		}
	}
	return max(least-1, 0)
}

// checkPromise fails the test unless the cluster tolerates at least what was promised.
func (w *world) checkPromise(by string, promised *pontoonpb.FaultTolerance) {
	w.t.Helper()
	if !w.keeps(promised) {
		w.t.Fatalf("%s promised %v, but the ranges are %v", by, promised, w.layout())
	}
}

func (w *world) keeps(promised *pontoonpb.FaultTolerance) bool {
	ranges := w.directory()
	kept := int(promised.Nodes) <= w.nodesTolerated(ranges)
	for _, d := range promised.Domains {
		for _, value := range d.Tolerated {
			kept = kept && w.survives(ranges, w.liveWith(d.Label, value))
		}
	}
	return kept && w.keepsRulePromises(promised.Rules)
}

// checkStatus also fails the test if status states too little, or calls a cluster well that depends on one zone.
func (w *world) checkStatus(o *pontoonpb.OverviewResponse) {
	w.t.Helper()
	w.checkPromise("status", o.FaultTolerance)
	ranges := w.directory()
	if want := w.nodesTolerated(ranges); int(o.MayFail) != want {
		w.t.Fatalf("status tolerates %d nodes, want %d: %v", o.MayFail, want, w.layout())
	}
	for z := range w.zones {
		nodes := w.liveWith("zone", w.zone(z))
		elsewhere := func(n *Node) bool { return w.labels[n.index]["zone"] != w.zone(z) }
		if len(nodes) == 0 || !slices.ContainsFunc(w.staying(), elsewhere) {
			continue
		}
		fatal := slices.ContainsFunc(o.FaultTolerance.Domains, func(d *pontoonpb.DomainTolerance) bool {
			return slices.Contains(d.Fatal, w.zone(z))
		})
		if fatal == w.survives(ranges, nodes) || fatal && strings.Contains(o.Verdict, "All is well") {
			w.t.Fatalf("zone %s: status says %q, %v of %v", w.zone(z), o.Verdict, o.FaultTolerance, w.layout())
		}
	}
}

// ruleOf returns the rule with the longest prefix of a key, or an empty one.
func (w *world) ruleOf(key string) *rule.Rule {
	for n := len(key); n >= 0; n-- {
		if r := w.rules[key[:n]]; r != nil {
			return r
		}
	}
	return &rule.Rule{}
}

// matching returns those of some nodes that have all labels of a list, and none of another. The test's lists name
// each label once.
func (w *world) matching(nodes []int, all, none []string) []int {
	return slices.DeleteFunc(slices.Clone(nodes), func(i int) bool {
		has := func(label string) bool {
			name, value, _ := strings.Cut(label, "=")
			return w.labels[i][name] == value
		}
		return slices.ContainsFunc(none, has) || slices.ContainsFunc(all, func(l string) bool { return !has(l) })
	})
}

// factor returns the cluster's replication factor.
func (w *world) factor() int {
	founders := len(slices.DeleteFunc(w.live(), func(i int) bool { return i > w.opt.Nodes }))
	return cmp.Or(w.replicas, max(3, min(founders, 5)))
}

// checkRules judges the range of every key of the workload by its rule.
func (w *world) checkRules() {
	w.t.Helper()
	ranges, live := w.directory(), w.live()
	for k := range Keys {
		r := w.ruleOf(Key(k))
		d := ranges[slices.IndexFunc(ranges, func(d *ids.Descriptor) bool {
			return d.ID != ids.PlacementRange && d.Span.Contains(ids.UserKey([]byte(Key(k))))
		})]
		voters, want := w.voters(d), cmp.Or(r.Replicas, w.factor())
		eligible := w.matching(live, r.Require, r.Forbid)
		fail := func(why string) {
			w.t.Helper()
			w.t.Fatalf("%s has the rule %s, and its range %v is on %v: %s", Key(k), r.Value(), d, voters, why)
		}
		if !bytes.HasPrefix(ids.EtcdKey(d.Span.Start), []byte(r.Prefix)) {
			fail("it begins before the prefix")
		}
		if len(voters) < min(want, (len(live)-1)|1) {
			fail("too few replicas")
		}
		if len(eligible) < want {
			if w.rules[r.Prefix] == r && r.Replicas > 0 && w.ruleStatus(r.Prefix).GetUnmet() == "" {
				fail("the rule cannot be met, which is not reported")
			}
			continue
		}
		if len(voters) != want || len(w.matching(voters, r.Require, r.Forbid)) != want {
			fail(fmt.Sprintf("want %d of %v", want, eligible))
		}
		if preferred := w.matching(voters, r.Leaders, nil); len(r.Leaders) > 0 && len(preferred) > 0 && !w.ledByHand {
			w.poll("a preferred leader for "+Key(k), func() error {
				if leader := w.Leader(d.ID); !slices.Contains(preferred, leader) {
					return fmt.Errorf("node %d leads %v, want one of %v", leader, d, preferred)
				}
				return nil
			})
		}
	}
}

func (w *world) ruleStatus(prefix string) *pontoonpb.RuleStatus {
	p, err := ask(w, pontoonpb.AdminServer.Plan, &pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{}})
	w.must(err)
	for _, s := range p.GetRules().GetRules() {
		if s.Prefix == prefix {
			return s
		}
	}
	return nil
}
