package watch

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestWatcherSet compares the set with a plain list.
func TestWatcherSet(t *testing.T) {
	seed := longtest.NextSeed(t)
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	key := func() string { return fmt.Sprintf("%c%c", 'a'+rng.IntN(5), 'a'+rng.IntN(5)) }
	var set watcherSet
	var list []*watcher
	for i := range 20000 {
		if len(list) > 0 && rng.IntN(2) == 0 && (len(list) > 200 || rng.IntN(3) == 0) {
			j := rng.IntN(len(list))
			if !set.remove(list[j]) || set.remove(list[j]) {
				t.Fatal("a watcher is removed other than once")
			}
			list = slices.Delete(list, j, j+1)
		} else {
			w := &watcher{Start: ids.Revision(i), Key: key()}
			if rng.IntN(2) == 0 {
				if w.End = key(); w.End <= w.Key {
					w.End = w.Key + "z"
				}
			}
			set.add(w)
			list = append(list, w)
		}
		k := []byte(key())
		var got, want []ids.Revision
		set.stab(k, func(w *watcher) { got = append(got, w.Start) })
		for _, w := range list {
			if w.Covers(k) {
				want = append(want, w.Start)
			}
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) || set.n != len(list) {
			t.Fatalf("step %d, key %s: got %v, want %v", i, k, got, want)
		}
	}
	if len(set.all()) != len(list) {
		t.Errorf("%d of %d watchers", len(set.all()), len(list))
	}
}

// TestInputHeap: below finds exactly the inputs below a revision.
func TestInputHeap(t *testing.T) {
	var h inputHeap
	rng := rand.New(rand.NewPCG(1, 1))
	var inputs []*input
	for range 100 {
		l := &input{v: ids.Revision(rng.IntN(50))}
		inputs = append(inputs, l)
		h.Push(l)
	}
	for range 100 {
		l := inputs[rng.IntN(len(inputs))]
		l.v = ids.Revision(rng.IntN(50))
		for i := len(h)/2 - 1; i >= 0; i-- {
			h.fix(h[i])
		}
		h.fix(l)
	}
	slices.SortFunc(h, func(a, b *input) int { return int(a.v - b.v) }) // a sorted slice is a heap
	for v := range ids.Revision(51) {
		n, want := 0, 0
		h.below(v, func(*input) { n++ })
		for _, l := range inputs {
			if l.v < v {
				want++
			}
		}
		if n != want {
			t.Fatalf("%d of %d below %d", n, want, v)
		}
	}
}
