package balancer

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// These tests build the planner's parts without a Planner. Node a has the index 0, b has 1, and so on.

func openLedger(c *Cluster) *ledger {
	l, set := new(ledger), c.Settings.withDefaults()
	l.open(c.Nodes, &set, nil)
	return l
}

func openPools(c *Cluster) *pools {
	ps, l := new(pools), openLedger(c)
	ps.open(l, l.set, c.factor())
	return ps
}

func openSurvey(c *Cluster) *survey {
	s, ps := new(survey), openPools(c)
	s.scan(c.Ranges, c.Now, ps.set, ps.ledger, ps)
	return s
}

func openQueue(c *Cluster) *moveQueue {
	q, s := new(moveQueue), openSurvey(c)
	q.resume(c.Moves, s.set, s.ledger, s)
	return q
}

// replicaCounts returns the replicas that each node will have after all queued moves.
func replicaCounts(l *ledger) (counts []int) {
	for n := range l.nodes {
		counts = append(counts, int(l.nodes[n].held[byCount]))
	}
	return counts
}

func TestLedgerConditions(t *testing.T) {
	for nodes, want := range map[string][]condition{
		"a b:leaving c:silent d:lost e:draining": {healthy, leaving, unreachable, lost, healthy},
		"a b:lost c:lost":                        {healthy, unreachable, unreachable}, // the planner's own node may be partitioned
	} {
		l := openLedger(parseCluster(t, nodes, "a*"))
		for n := range want {
			if got := l.nodes[n].condition; got != want[n] {
				t.Errorf("%s: node %d has condition %d, want %d", nodes, n, got, want[n])
			}
		}
		if n := l.node(nodeID("z")); int(n) != l.known || l.nodes[n].condition != lost || l.node(nodeID("z")) != n {
			t.Errorf("%s: an unknown node has account %d: %+v", nodes, n, l.nodes[n])
		}
	}
}

func TestLedgerLimitsIncomingStreams(t *testing.T) {
	l := openLedger(parseCluster(t, "a b c d", "a*"))
	for _, from := range []int32{1, 1, 1, 2, 2} {
		l.countSnapshot(from, 0, false)
	}
	// b queues its third snapshot itself, so a fourth opens no stream.
	if !l.canReceive(1, 0) || l.canReceive(3, 0) {
		t.Errorf("with %d streams, a accepts from b: %v, from d: %v", l.nodes[0].streams, l.canReceive(1, 0), l.canReceive(3, 0))
	}
}

func TestPoolsFollowRules(t *testing.T) {
	c := parseCluster(t, "a/1 b/1 c/1 d/2", "a* b c | a* b d")
	c.Settings.Rules = rule.NewSet(&rule.Rule{Forbid: []string{"zone=2"}})
	ps := openPools(c)
	first, _ := ps.poolFor(c.Ranges[0].Desc)
	second, straddles := ps.poolFor(c.Ranges[1].Desc)
	if first != second || straddles || first.usable != 3 || first.bars(0) || !first.bars(3) || first.hasChoice() {
		t.Errorf("pools %+v and %+v, straddles: %v", first, second, straddles)
	}
}

func TestSurveyOrdersRepairs(t *testing.T) {
	s := openSurvey(parseCluster(t, "a b c d:lost e:lost", "a* b c | a* b c d+ | a* b d | a* d e"))
	if want := []int32{3, 2, 1}; !slices.Equal(s.unsettled, want) {
		t.Errorf("unsettled ranges %v, want %v", s.unsettled, want)
	}
	if want := (Health{NoQuorum: 1, TooFew: 2, Moving: 1}); s.health != want {
		t.Errorf("health %+v, want %+v", s.health, want)
	}
	if g := s.classify(2); !slices.Equal(g.stay, []int32{0, 1}) || !slices.Equal(g.lost, []int32{3}) {
		t.Errorf("voters %v stay and %v are lost", g.stay, g.lost)
	}
}

func TestQueueCountsMovesAsDone(t *testing.T) {
	c := parseCluster(t, "a b c d e:draining", "a* b c | a* b c")
	to := func(last string) *Move { return &Move{To: []ids.NodeID{nodeID("a"), nodeID("b"), nodeID(last)}} }
	c.Moves = map[ids.RangeID]*Move{10: to("d"), 11: to("e")} // e accepts no replicas
	q := openQueue(c)
	if got := replicaCounts(q.ledger); !slices.Equal(got, []int{2, 2, 1, 1, 0}) {
		t.Errorf("replicas after resuming: %v", got)
	}
	q.setGoal(0, q.ledger.newGoal(Move{}, []int32{0, 1, 2}))
	if got := replicaCounts(q.ledger); q.goals[0] != nil || !slices.Equal(got, []int{2, 2, 2, 0, 0}) {
		t.Errorf("a move back leaves the goal %v and replicas %v", q.goals[0], got)
	}
}

func TestLayoutFillsNewNode(t *testing.T) {
	q := openQueue(parseCluster(t, "a b c d", "a* b c | a* b c | a* b c | a* b c"))
	l := layout{set: q.set, ledger: q.ledger, survey: q.survey, queue: q, usage: new(usage)}
	l.usage.measure(q.ledger, q.survey, trend.Resume(nil), trend.Resume(nil).Next(0))
	if ok, got := l.layOut(q.survey.pools[0]), replicaCounts(q.ledger); !ok || !slices.Equal(got, []int{3, 3, 3, 3}) {
		t.Errorf("layout found: %v, replicas %v", ok, got)
	}
}

func TestDraftLimits(t *testing.T) {
	c := parseCluster(t, "a b c", "a* b c | a* b c")
	c.Settings.StepsMax = 1
	s, d := openSurvey(c), draft{focus: 11}
	d.open(s.set, s.ledger, s)
	for range refusalsMax + 2 {
		d.refuse(0, -1, "waiting")
	}
	d.refuse(1, -1, "in focus")
	if len(d.plan.Refusals) != refusalsMax+1 || d.plan.Unlisted != 2 {
		t.Errorf("%d refusals are listed and %d are not", len(d.plan.Refusals), d.plan.Unlisted)
	}
	for scheduler, want := range map[string]bool{Repair: true, Finish: false} {
		d.begin(scheduler)
		if d.step(0, Step{Kind: Split}); d.full() != want || s.marks[0]&hasStep == 0 {
			t.Errorf("%s after one step: full: %v, marks %b", scheduler, d.full(), s.marks[0])
		}
	}
}
