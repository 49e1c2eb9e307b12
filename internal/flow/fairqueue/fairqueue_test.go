package fairqueue

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// TestAgainstModel applies random operations to a queue, and to a slice of flows. Value v belongs to flow v % keys.
func TestAgainstModel(t *testing.T) {
	const keys = 4
	for seed := range uint64(20) {
		var (
			q       Queue[int, int]
			entries [4 * keys]Entry[int, int]
			model   [][]int
		)
		rng := rand.New(rand.NewPCG(seed, 0))
		for step := range 500 {
			v := rng.IntN(len(entries))
			e, i := &entries[v], slices.IndexFunc(model, func(f []int) bool { return f[0]%keys == v%keys })
			switch {
			case i < 0:
				q.Push(v%keys, e, v)
				model = append(model, []int{v})
			case slices.Contains(model[i], v):
				f := e.Flow()
				if !q.Remove(e) || q.Remove(e) {
					t.Fatalf("seed %d, step %d: Remove must succeed exactly once", seed, step)
				}
				model[i] = slices.DeleteFunc(model[i], func(other int) bool { return other == v })
				if rng.IntN(2) == 0 {
					q.EndTurn(f)
					model = append(model, model[i])
					model[i] = nil
				}
				model = slices.DeleteFunc(model, func(f []int) bool { return len(f) == 0 })
			case rng.IntN(2) == 0:
				q.Push(v%keys, e, v)
				model[i] = append(model[i], v)
			default:
				at := rng.IntN(len(model[i]))
				q.InsertBefore(&entries[model[i][at]], e, v)
				model[i] = slices.Insert(model[i], at, v)
			}
			equal := slices.EqualFunc(slices.Collect(q.Flows()), model, func(f *Flow[int, int], want []int) bool {
				return slices.Equal(slices.Collect(f.Values()), want) && q.Flow(want[0]%keys) == f &&
					f.Len() == len(want) && f.Front() == want[0] && f.Back() == want[len(want)-1]
			})
			if !equal || q.Len() != len(slices.Concat(model...)) || q.NumFlows() != len(model) || len(q.flows) != len(model) ||
				q.Len() > 0 && q.Next().Front() != model[0][0] {
				t.Fatalf("seed %d, step %d: the queue differs from %v", seed, step, model)
			}
		}
	}
}

func TestOnlyNewFlowsAllocate(t *testing.T) {
	var q Queue[string, int]
	var entries [8]Entry[string, int]
	allocs := testing.AllocsPerRun(100, func() {
		for i := range entries {
			q.Push("client", &entries[i], i)
		}
		for range entries {
			for f := range q.Flows() {
				q.Remove(&entries[f.Front()])
				q.EndTurn(f)
				break
			}
		}
	})
	if allocs != 1 {
		t.Errorf("%v allocations for one flow, want 1", allocs)
	}
}
