package balancer

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/internal/copyset"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

var ruleSeeds = flag.Uint64("balancer.ruleseeds", 200, "how many random clusters with placement rules to try")

// TestRulesAtRandom changes the rules and the nodes of random clusters. No step may cost a replica that a range needs.
// The plan must come to rest, also for a new placement leader, with every rule met that can be met.
func TestRulesAtRandom(t *testing.T) {
	first, last := uint64(1), longtest.Pick(20, *ruleSeeds)
	if *seedFlag != 0 {
		first, last = *seedFlag, *seedFlag
	}
	met, unmet := 0, 0
	for seed := first; seed <= last; seed++ {
		w := newRuleWorld(seed)
		if err := w.failed(w.run()); err != nil {
			t.Fatalf("-balancer.seed=%d: %v", seed, err)
		}
		unmet += len(UnmetRules(&w.Cluster))
		met += len(w.Settings.Rules.All()) - len(UnmetRules(&w.Cluster))
	}
	t.Logf("%d rules were met, and %d could not be", met, unmet)
	if *seedFlag == 0 && (met < unmet || unmet == 0) {
		t.Error("the random rules do not cover both cases")
	}
}

type ruleWorld struct{ *world }

func newRuleWorld(seed uint64) ruleWorld {
	w := ruleWorld{newWorld(seed)}
	w.Ranges = w.Ranges[:min(len(w.Ranges), 3+w.IntN(25))]
	w.Ranges[len(w.Ranges)-1].Desc.Span.End = ids.UserSpace.End
	for range w.IntN(6) {
		w.addNode()
	}
	w.alsoCheck = w.checkStep
	return w
}

func (w ruleWorld) label() string {
	if w.IntN(3) == 0 {
		return fmt.Sprint("zone=", w.IntN(3))
	}
	return fmt.Sprint("role=", w.IntN(2))
}

// changeRules labels the new nodes, and sets or removes a rule.
func (w ruleWorld) changeRules() {
	for i := range w.Nodes {
		if n := &w.Nodes[i]; n.Labels["role"] == "" {
			n.Labels = map[string]string{"zone": n.Labels["zone"], "role": fmt.Sprint(w.IntN(2))}
		}
	}
	r := &rule.Rule{Prefix: fmt.Sprintf("%06d", w.IntN(25_000))[:w.IntN(5)], Replicas: []int{0, 0, 1, 2, 3, 3, 3, 4, 5}[w.IntN(9)]}
	for _, list := range []*[]string{&r.Require, &r.Forbid, &r.Leaders} {
		if w.IntN(3) == 0 {
			*list = append(*list, w.label())
		}
	}
	r.Fallback = w.IntN(2) == 0
	rules := slices.Clone(w.Settings.Rules.All())
	if r.Check() == nil {
		rules = append(rules, r)
	} else if len(rules) > 0 {
		rules = rules[1:]
	}
	w.Settings.Rules = rule.NewSet(rules...)
	w.note("rules: %s", w.ruleText())
}

func (w ruleWorld) ruleText() (text string) {
	for _, r := range w.Settings.Rules.All() {
		text += string(r.Value())
	}
	return text
}

func (w ruleWorld) run() error {
	for round := range 60 {
		if round%15 == 0 {
			w.changeRules()
		} else if w.IntN(3) == 0 {
			w.happen()
		}
		if _, err := w.round(); err != nil {
			return err
		}
	}
	for i := range w.Nodes {
		if w.Nodes[i].State == Draining {
			w.Nodes[i].State = Up
		}
	}
	for rounds, calm := 0, 0; calm < 15; rounds++ { // longer than any time that a scheduler waits for
		steps, err := w.round()
		if err != nil || rounds > 3000 {
			return fmt.Errorf("not at rest after %d rounds: %v", rounds, err)
		}
		if calm++; steps > 0 || len(w.pending) > 0 {
			calm = 0
		}
	}
	restarted := w.Cluster
	restarted.Moves = nil
	if plan := MakePlan(&restarted); len(plan.Steps) > 0 {
		return fmt.Errorf("a new placement leader plans %v", plan.Steps)
	}
	for i := range w.Ranges[1:] {
		if err := w.follows(&w.Ranges[1+i]); err != nil {
			return fmt.Errorf("%w: %q\nrules: %s\nnodes: %v", err, Explain(&w.Cluster, w.Ranges[1+i].Desc.ID), w.ruleText(), w.Nodes)
		}
	}
	return nil
}

// count returns the number of nodes with a property.
func (w ruleWorld) count(has func(n *Node) bool) (count int) {
	for i := range w.Nodes {
		count += b2i(has(&w.Nodes[i]))
	}
	return count
}

func votesOn(d *ids.Descriptor, n *Node) bool {
	rep, ok := d.On(n.ID)
	return ok && !rep.Learner
}

// need returns the number of voters that a rule asks for, and of the nodes that it allows and that stay.
func (w ruleWorld) need(r *rule.Rule) (voters, eligible int) {
	stays := func(n *Node) bool { return n.State < Leaving && (n.Live || n.Silent < 5*time.Minute) }
	if voters, _ = w.factor().on(w.count(stays)); r != nil && r.Replicas > 0 {
		voters = r.Replicas
	} else if w.count(stays) == 2 && w.factor().ranges > 1 {
		voters = 2
	}
	return voters, w.count(func(n *Node) bool { return stays(n) && r.Allows(n.Labels) })
}

// excluded reports whether any key of a user range has a rule that keeps it off a node.
func (w ruleWorld) excluded(d *ids.Descriptor, n *Node) bool {
	_, rules := w.Settings.Rules.Within(d.Span)
	excludes := func(r *rule.Rule) bool { return !r.Allows(n.Labels) && !r.Fallback }
	return !ids.SystemSpan.Covers(d.Span) && slices.ContainsFunc(rules, excludes)
}

func (w ruleWorld) checkStep(s Step) error {
	d := w.at(s.Range).Desc
	_, rules := w.Settings.Rules.Within(d.Span)
	switch {
	case s.Range == ids.PlacementRange:
	case s.Kind == Merge && w.Settings.Rules.IsBoundary(d.Span.End):
		return fmt.Errorf("it merges across the boundary of a rule")
	case s.Kind == AddLearner && w.excluded(d, &w.Nodes[s.Node-10]):
		return fmt.Errorf("a strict rule excludes the node")
	case s.Kind == AddLearner:
		allowed := func(n *Node) bool {
			return !w.excluded(d, n) && slices.ContainsFunc(rules, func(r *rule.Rule) bool { return r.Allows(n.Labels) })
		}
		free := w.count(func(n *Node) bool { _, has := d.On(n.ID); return !has && n.Live && n.State == Up && allowed(n) })
		if !allowed(&w.Nodes[s.Node-10]) && free > 0 {
			return fmt.Errorf("the rule does not allow the node, and %d others are free", free)
		}
	case s.Kind == RemoveReplica:
		n := &w.Nodes[s.Remove-10]
		left := w.count(func(o *Node) bool { return o != n && o.Live && votesOn(d, o) })
		for _, r := range rules {
			voters, eligible := w.need(r)
			if r != nil && votesOn(d, n) && n.Live && n.State < Leaving && (left < voters || eligible < voters) {
				return fmt.Errorf("it leaves %d live voters, but %v needs %d and has %d eligible nodes", left, r, voters, eligible)
			}
		}
	}
	return nil
}

// follows checks a range of a cluster at rest against its rule.
func (w ruleWorld) follows(r *Range) error {
	d := r.Desc
	if bounds, _ := w.Settings.Rules.Within(d.Span); len(bounds) > 0 {
		return fmt.Errorf("%v was not split at %q", d, bounds)
	}
	own := w.Settings.Rules.Of(d)
	voters, eligible := w.need(own)
	good := func(n *Node) bool { return n.Live && n.State == Up && votesOn(d, n) }
	reported := slices.ContainsFunc(UnmetRules(&w.Cluster), func(s RuleState) bool { return s.Rule == own })
	preferred := w.count(func(n *Node) bool { return good(n) && own.Prefers(n.Labels) })
	switch nodes := w.count(func(n *Node) bool { return n.Live && n.State == Up }); {
	case own == nil || nodes == 2 && own.Replicas == 0 || 2*w.count(func(n *Node) bool { return !n.Live }) > len(w.Nodes):
		// Two nodes have one copy or two. If most nodes are unreachable, none is replaced.
	case eligible < voters && !reported, eligible >= voters && reported && !own.HasLeaders():
		return fmt.Errorf("%v needs %d of %d eligible nodes, but reported is %v", own, voters, eligible, reported)
	case nodes >= voters && w.count(good) < voters && (!own.Strict() || eligible >= voters):
		return fmt.Errorf("%v has too few voters", d)
	case eligible > voters && len(d.Replicas) != voters,
		eligible >= voters && w.count(func(n *Node) bool { return good(n) && own.Allows(n.Labels) }) != voters:
		return fmt.Errorf("%v does not have %d replicas on eligible nodes", d, voters)
	case preferred > 0 && !own.Prefers(w.Nodes[r.Leader-10].Labels):
		return fmt.Errorf("%v is not led by a preferred node", d)
	}
	return nil
}

func TestRuleSteps(t *testing.T) {
	inZ2 := rule.Rule{Require: []string{"zone=z2"}, Fallback: true}
	onlyZ2 := rule.Rule{Require: inZ2.Require}
	for _, c := range []struct {
		name, nodes, ranges string
		rule                rule.Rule
		want, explains      string
	}{
		{"moves to an eligible node", "a/z1 b/z2 c/z2 d/z2", "a b* c", inZ2, "10 add d", "does not allow the replica on a"},
		{"repairs on a barred node", "a/z1 b/z2 c/z2 d/z2:lost", "b* c d", inZ2, "10 add a", "cannot be met"},
		{"decommission waits for an eligible node", "a/z1 b/z2 c/z2 d/z2:leaving e/z2:silent", "b* c d", inZ2, "", "no other node that"},
		{"an unmet rule keeps replicas", "a b c d e", "a* b c d e", inZ2, "", "keeping a surplus voter"},
		{"strict: no repair on a barred node", "a/z1 b/z2 c/z2 d/z2:lost", "b* c d", onlyZ2, "", "--fallback"},
		{"strict: repairs on an eligible node", "a/z1 b/z2 c/z2 d/z2:lost e/z2", "b* c d", onlyZ2, "10 add e", "is lost"},
		{"strict: no decommission to a barred node", "a/z1 b/z2 c/z2 d/z2:leaving", "b* c d", onlyZ2, "", "--fallback"},
		{"strict: moves to an eligible node", "a/z1 b/z1 c/z1 d/z2", "a b* c", onlyZ2, "10 add d", "does not allow the replica on a"},
		{"strict: keeps replicas on barred nodes", "a/z1 b/z1 c/z1 d/z3", "a* b c", onlyZ2, "", "next: nothing"},
		{"strict: abandons a copy to a barred node", "a/z1 b/z2 c/z2 d/z2:lost", "b* c d a-", onlyZ2, "10 remove -a", "no complete copy"},
		{"strict: awaits no second learner", "a/z1 b/z2 c/z2", "b* c+", onlyZ2, "10 promote c", "1 of 3 voters"},
		{"a lower factor", "a b c d", "a* b c", rule.Rule{Replicas: 2}, "10 remove -b", "2 replicas"},
		{"splits before it shrinks", "a b c", "a* b c", rule.Rule{Prefix: "000000", Replicas: 1}, `10 split "000001"`, "yet to be split"},
		{"leader preference", "a/z1 b/z2 c/z3", "a* b c", rule.Rule{Leaders: []string{"zone=z3"}}, "10 lead c", "prefers c"},
	} {
		cluster := parseCluster(t, c.nodes, c.ranges)
		cluster.Settings.Rules, cluster.Settings.Home = rule.NewSet(&c.rule), nodeID("a")
		cluster.Settings.Paused = map[string]bool{Leaders: !c.rule.HasLeaders()}
		got, lines := script(MakePlan(cluster)), strings.Join(Explain(cluster, 10), "\n")
		if got != c.want || !strings.Contains(lines, c.explains) {
			t.Errorf("%s: got %q, want %q with %q in:\n%s", c.name, got, c.want, c.explains, lines)
		}
	}
}

func TestLearnerGetsOnlyAllowedRanges(t *testing.T) {
	c := parseCluster(t, "a b c d/z2", "a* b c | a* b c | a* b c d+")
	c.Nodes[3].Labels[ids.LearnerLabel] = "true"
	c.Settings.Paused = map[string]bool{Leaders: true}
	forbid := []string{"zone=z2"}
	c.Settings.Rules = rule.NewSet(&rule.Rule{Forbid: forbid}, &rule.Rule{Prefix: "000000"})
	if got, want := script(MakePlan(c)), "10 add d; 12 remove -d"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if pending, _ := Pending(c, nodeID("d")); pending != 1 {
		t.Errorf("the learner waits for %d ranges, want 1", pending)
	}
}

// TestRulesShareCopysets gives many prefixes the same nodes. Their ranges must end up in one layout.
func TestRulesShareCopysets(t *testing.T) {
	w := newWorld(1)
	w.Settings, w.Nodes, w.Ranges, w.zones = Settings{Paused: map[string]bool{MergeRanges: true, SplitRanges: true}}, nil, nil, 0
	for i := range 40 {
		w.addNode()
		w.Nodes[i].Labels = map[string]string{"role": fmt.Sprint(i % 2)}
	}
	var rules []*rule.Rule
	for i := range 400 {
		w.Ranges = append(w.Ranges, w.newRange(ids.RangeID(10+i), ids.Span{Start: key(i), End: key(i + 1)}))
		w.Ranges[i].Bytes, w.Ranges[i].Writes = 1<<20, 0
		if i%4 == 0 {
			rules = append(rules, &rule.Rule{Prefix: string(key(i)[1:]), Replicas: 3, Require: []string{"role=1"}})
		}
	}
	w.Settings.Rules = rule.NewSet(append(rules, &rule.Rule{Replicas: 5, Forbid: []string{"role=1"}})...)
	for range 200 {
		if _, err := w.round(); err != nil {
			t.Fatal(err)
		}
	}
	for _, s := range Rules(&w.Cluster) {
		if s.Pending > 0 || s.Ranges == 0 {
			t.Fatalf("%+v", s)
		}
	}
	w.Ranges = slices.DeleteFunc(w.Ranges, func(r Range) bool { return r.Desc.Voters() != 3 })
	if fatal, _ := FatalPairs(&w.Cluster); len(w.Ranges) != len(rules) || fatal > copyset.PairBudget(20, 3) {
		t.Errorf("%d ranges of %d rules join %d pairs of nodes", len(w.Ranges), len(rules), fatal)
	}
}

// TestUnmetRuleKeepsVoters: a range whose rule cannot be met gets a successor for a voter that leaves.
func TestUnmetRuleKeepsVoters(t *testing.T) {
	for _, state := range []NodeState{Leaving, Gone} {
		c := parseCluster(t, "a b c d", "a b* c")
		c.Nodes[0].State, c.Nodes[0].Live = state, state != Gone
		c.Settings.Rules = rule.NewSet(&rule.Rule{Replicas: 1, Require: []string{"role=typo"}, Fallback: true})
		if got := script(MakePlan(c)); got != "10 add d" {
			t.Errorf("a is %v: steps %q, want a new replica on d", state, got)
		}
	}
}

// TestMoveOffBarredNodeKeepsSpread: the barred voter is the only one in its zone, so the node in that zone has to
// replace it, although the goal's other new node comes first.
func TestMoveOffBarredNodeKeepsSpread(t *testing.T) {
	c := parseCluster(t, "a/1 b/1 c/1 d/2 e/2 f/3 g/3", "a b* d e g")
	c.Nodes[6].Labels["role"] = "events"
	c.Settings = Settings{Replicas: 5, Paused: map[string]bool{Leaders: true}, Rules: rule.NewSet(&rule.Rule{Forbid: []string{"role=events"}})}
	var p Planner
	p.prepare(c)
	p.queue.setGoal(0, p.ledger.newGoal(Move{}, []int32{1, 2, 3, 4, 5}))
	for learner, want := range map[int32]int32{2: 0, 5: 6} {
		if got := p.queue.departing(p.queue.groupOf(0), learner); got != want {
			t.Errorf("%s replaces %s, want %s", c.Nodes[learner].Name, c.Nodes[got].Name, c.Nodes[want].Name)
		}
	}
}
