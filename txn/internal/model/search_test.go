package model

import (
	"fmt"
	"slices"
	"testing"
)

// A rule is a part of the protocol that a variant can omit.
type rule string

const (
	openFirst           rule = "Open precedes every Prepare"
	openOnce            rule = "Open is never resent"
	commitNeedsOpen     rule = "Commit needs the open attempt or the lock"
	commitWaits         rule = "a retried Commit waits for a proposed outcome"
	abortWaits          rule = "an abort waits for a proposed outcome"
	boundWaits          rule = "a bound waits for a proposed outcome"
	fenceBound          rule = "an anchor's bound passes the fence"
	logAnchorAbort      rule = "an anchor without the lock logs its abort"
	replyWhenApplied    rule = "Commit responds once its entry is applied"
	proveAbsence        rule = "an unknown attempt needs a proof of leadership"
	applyOwnTerm        rule = "a new leader first applies an entry of its term"
	proveFinish         rule = "Finish needs a proof of leadership"
	finishChecksHolders rule = "Finish checks the holders"
	checkEpoch          rule = "a holder's epoch is the sequencer's"
	checkTerm           rule = "a holder's term is the highest registered"
	registerFirst       rule = "a leader registers before it writes"
	proveRegistration   rule = "a deposed leader cannot register"
	drainWrites         rule = "Prepare waits for evaluated writes"
	lockUntilResolved   rule = "a compared key's lock never expires"
	keepWhileActive     rule = "Forget waits for the coordinator"
	keepUntilResolved   rule = "Forget waits for the written ranges"
	durableOutcomes     rule = "a new leader has every committed outcome" // a recovery after quorum loss may not
)

type variant struct {
	placement bool // the placement group decides, instead of the anchor's range
	without   rule
}

// node is a reachable state, with the step that first led to it.
type node struct {
	state
	term   int8 // -1 for a global step
	parent int32
	step   *step
}

// search visits states breadth-first. It returns a shortest schedule that reaches the goal, if there is one.
func search(v variant, goal func(*state) bool) (schedule string, states int) {
	nodes := []node{{state: initial()}}
	seen := map[state]bool{initial(): true}
	w := &world{variant: v}
	for i := int32(0); int(i) < len(nodes); i++ {
		if goal(&nodes[i].state) {
			return describe(nodes, i), len(nodes)
		}
		s := nodes[i].state
		try := func(steps []step, term int8) {
			for j := range steps {
				w.state, w.term = s, term
				if !steps[j].run(w) {
					continue
				}
				w.prune()
				if w.state != s && !seen[w.state] {
					seen[w.state] = true
					nodes = append(nodes, node{w.state, term, i, &steps[j]})
				}
			}
		}
		try(globalSteps, -1)
		for term := range s.deciderTerm + 1 {
			try(deciderSteps, term)
		}
		for term := range s.holderTerm + 1 {
			try(holderSteps, term)
		}
	}
	return "", len(nodes)
}

// prune merges states that differ only in what can no longer matter.
func (s *state) prune() {
	if !s.inactive {
		return
	}
	s.sent &^= committedReply | abortedReply
	if !s.has(commitRequest) && s.finishedAt == 0 {
		*s = initial() // the attempt will never get a revision
	}
}

func describe(nodes []node, i int32) (schedule string) {
	for n := nodes[i]; n.step != nil; n = nodes[n.parent] {
		if n.term >= 0 {
			schedule = fmt.Sprintf(" (term %d)%s", n.term, schedule)
		}
		schedule = "\n" + n.step.name + schedule
	}
	return schedule
}

func TestProtocolIsSafe(t *testing.T) {
	for _, placement := range []bool{false, true} {
		t.Run(fmt.Sprint("placement=", placement), func(t *testing.T) {
			var broken int
			var commits, finishes, survives bool
			schedule, states := search(variant{placement: placement}, func(s *state) bool {
				done := s.written == applied && s.put.committed && s.deciders[s.deciderTerm].stored == undecided
				commits = commits || done && s.read.term == 1 && s.committedAt > ceiling
				survives = survives || done && s.deciders[0].proposed == s.committedAt
				finishes = finishes || s.finishedAt > 0
				broken = slices.IndexFunc(invariants, s.violates)
				return broken >= 0
			})
			if broken >= 0 {
				t.Fatalf("violated %q:%s", invariants[broken], schedule)
			}
			if !commits || !survives || !finishes {
				t.Errorf("reached a commit after failovers: %v, a surviving entry: %v, a Finish: %v; want all",
					commits, survives, finishes)
			}
			t.Logf("%d states", states)
		})
	}
}

func TestEachRuleIsNeeded(t *testing.T) {
	anchor, placement, both := []bool{false}, []bool{true}, []bool{false, true}
	for _, c := range []struct {
		without  rule
		deciders []bool
		breaks   invariant
	}{
		{openFirst, placement, atomicity},
		{openOnce, placement, atomicity},
		{commitNeedsOpen, both, atomicity},
		{commitWaits, both, atMostOnce},
		{abortWaits, both, atomicity},
		{boundWaits, both, bounds},
		{fenceBound, anchor, bounds},
		{logAnchorAbort, anchor, atomicity},
		{replyWhenApplied, both, atomicity},
		{proveAbsence, both, atMostOnce},
		{applyOwnTerm, both, atMostOnce},
		{proveFinish, placement, freshness},
		{finishChecksHolders, both, isolation},
		{checkEpoch, both, isolation},
		{checkTerm, both, isolation},
		{registerFirst, both, isolation},
		{proveRegistration, placement, isolation},
		{drainWrites, both, isolation},
		{lockUntilResolved, both, isolation},
		{keepWhileActive, both, atMostOnce},
		{keepUntilResolved, both, atomicity},
		{durableOutcomes, placement, atomicity},
	} {
		for _, p := range c.deciders {
			t.Run(fmt.Sprint(c.without, "/placement=", p), func(t *testing.T) {
				schedule, states := search(variant{p, c.without}, func(s *state) bool { return s.violates(c.breaks) })
				if schedule == "" {
					t.Fatalf("%q holds in all %d states without the rule", c.breaks, states)
				}
				t.Logf("violated %q:%s", c.breaks, schedule)
			})
		}
	}
}
