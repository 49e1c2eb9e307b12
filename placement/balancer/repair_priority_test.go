package balancer

import (
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// slowRound is a plan and four advances. A learner catches up when done says so.
func (f *farm) slowRound(born map[ids.RangeID]int, tick *int, done func(r *Range, n ids.NodeID, age int) bool) {
	var plan *Plan
	for i := range 5 {
		*tick++
		f.Now += AdvanceEvery
		for j := range f.Ranges {
			r := &f.Ranges[j]
			for _, rep := range r.Desc.Replicas {
				if rep.Learner {
					r.CaughtUp = slices.DeleteFunc(slices.Clone(r.CaughtUp), func(n ids.NodeID) bool { return n == rep.Node })
					if done(r, rep.Node, *tick-born[r.Desc.ID]) {
						r.CaughtUp = append(r.CaughtUp, rep.Node)
					}
				}
			}
		}
		var steps []Step
		if i == 0 {
			plan = f.planner.Plan(&f.Cluster)
			f.Moves, steps = plan.Moves, plan.Steps
		} else if len(plan.Active) > 0 {
			part := f.Cluster
			part.Ranges = nil
			for _, id := range plan.Active {
				part.Ranges = append(part.Ranges, f.Ranges[id-10])
			}
			steps = f.planner.Advance(&part, plan)
		}
		for _, s := range steps {
			if s.Kind == AddLearner {
				born[s.Range] = *tick
			}
		}
		f.execute(steps)
	}
}

func (f *farm) short() (n int) {
	for i := range f.Ranges {
		if v, _ := f.safety(&f.Ranges[i]); v < f.Settings.Replicas {
			n++
		}
	}
	return n
}

// Repairs go elsewhere if one live node never completes a snapshot.
func TestRepairAvoidsStuckNode(t *testing.T) {
	longtest.Skip(t)
	f := newFarm(t, 1, "---------", 900, 3)
	f.settle()
	f.lose(0)
	f.join("-")
	born, tick, before := map[ids.RangeID]int{}, 0, f.short()
	for range 600 {
		f.slowRound(born, &tick, func(_ *Range, n ids.NodeID, _ int) bool { return n != 10 })
	}
	if n := f.short(); n > f.Settings.withDefaults().MovesPerNode {
		t.Errorf("%d of %d ranges lack a voter after ten minutes", n, before)
	}
}

// Moves of tiny ranges yield the slots that the repair of a large one needs.
func TestRepairPrecedesTinyMoves(t *testing.T) {
	f := newFarm(t, 1, "---", 6000, 3)
	for i := range f.Ranges {
		f.Ranges[i].Bytes = 1 << 10
	}
	f.join("---")
	born, tick := map[ids.RangeID]int{}, 0
	done := func(r *Range, _ ids.NodeID, age int) bool { return age >= 2+int(r.Desc.ID)/3%3 }
	for range 2 {
		f.slowRound(born, &tick, done)
	}
	at := slices.IndexFunc(f.Ranges, func(r Range) bool { return born[r.Desc.ID] == 0 })
	r := &f.Ranges[at]
	r.Bytes = 64 << 20
	r.Desc.Replicas = r.Desc.Replicas[:2]
	began := f.Now
	for born[r.Desc.ID] == 0 && f.Now-began < 5*time.Minute {
		f.slowRound(born, &tick, done)
	}
	if waited := f.Now - began; waited > 2*time.Second {
		t.Errorf("the repair began after %v, with %d moves left", waited, len(f.Moves))
	}
}

// A repair without a move, such as that of the placement group, is considered only once per plan. Moves must not take
// its slots in between.
func TestRepairPrecedesAdvance(t *testing.T) {
	f := newFarm(t, 1, "---", 600, 3)
	f.join("---")
	born, tick := map[ids.RangeID]int{}, 0
	done := func(_ *Range, _ ids.NodeID, age int) bool { return age >= 5 }
	f.slowRound(born, &tick, func(_ *Range, _ ids.NodeID, age int) bool { return age >= 2 })
	at := slices.IndexFunc(f.Ranges, func(r Range) bool { return born[r.Desc.ID] == 0 })
	r := &f.Ranges[at]
	r.Pinned = true
	r.Desc.Replicas = r.Desc.Replicas[:2]
	began := f.Now
	for born[r.Desc.ID] == 0 && f.Now-began < 10*time.Minute {
		f.slowRound(born, &tick, done)
	}
	if waited := f.Now - began; waited > 3*time.Second {
		t.Errorf("the repair began after %v, with %d moves left", waited, len(f.Moves))
	}
}

// TestRepairOvertakesCopies: a repair does not wait for a move that has taken its nodes' slots, but does for another repair.
func TestRepairOvertakesCopies(t *testing.T) {
	for ranges, want := range map[string]string{
		"a* b c d- | a* b e":          "11 add d",
		"a* b c d- | a* b e | a* b e": "11 add d",
		"a* b e d- | a* b e":          "",
	} {
		c := parseCluster(t, "a b c:full d e:lost", ranges)
		c.Settings = Settings{MovesPerNode: 1, Paused: map[string]bool{Leaders: true, MergeRanges: true, Replicas: true}}
		c.Ranges[0].ChangedAt = c.Now
		if got := script(MakePlan(c)); got != want {
			t.Errorf("%s: got %q, want %q", ranges, got, want)
		}
	}
}
