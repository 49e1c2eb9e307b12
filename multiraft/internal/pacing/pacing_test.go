package pacing

import (
	"slices"
	"testing"
)

func TestWindow(t *testing.T) {
	var admitted []int
	w := NewWindow(2, 3, func(op int) { admitted = append(admitted, op) })
	want := func(ops ...int) {
		t.Helper()
		if !slices.Equal(admitted, ops) {
			t.Fatalf("admitted %v, want %v", admitted, ops)
		}
	}
	for _, op := range []int{1, 2, 1, 3, 4, 3, 5} {
		if got := w.Enter(op); got != (op <= 2) {
			t.Errorf("Enter(%d) = %v", op, got)
		}
	}
	w.Leave(4) // it has no slot
	w.Tick()
	want()
	w.Leave(1)
	want(3)
	w.Tick()
	want(3)
	w.Tick() // 2 expires
	want(3, 4)
	w.Leave(3)
	w.Leave(4)
	want(3, 4, 5)
	if !w.Enter(6) || w.Enter(7) {
		t.Error("exactly one slot should be free")
	}
}

func TestWaiters(t *testing.T) {
	var w Waiters[string, int]
	var b Budget
	for _, waiter := range []int{1, 2, 3, 3, 4} {
		w.Add("a", waiter)
	}
	w.Add("b", 5)
	w.Remove("a", 2)
	w.Remove("c", 1)
	b.Refill(2)
	first := w.Take("a", &b)
	if rest := w.Take("a", &b); len(first) != 2 || len(rest) != 0 {
		t.Errorf("took %v and %v with a budget of 2", first, rest)
	}
	b.Refill(2)
	if all := slices.Sorted(slices.Values(append(first, w.Take("a", &b)...))); !slices.Equal(all, []int{1, 3, 4}) {
		t.Errorf("took %v", all)
	}
	if got := w.Take("b", &b); !slices.Equal(got, []int{5}) || len(w.by) != 0 {
		t.Errorf("took %v, and %v is left", got, w.by)
	}
}
