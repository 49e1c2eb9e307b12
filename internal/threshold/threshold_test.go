package threshold

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

var (
	wide   = New("wide", 1000, 2)
	narrow = New("narrow", 5, 3)
)

func TestLowerStaysWithinBounds(t *testing.T) {
	defer Reset()
	seen := map[int]bool{}
	for seed := range uint64(200) {
		changes := Lower(rand.New(rand.NewPCG(seed, 0)), 0.5)
		w, n := wide.Get(), narrow.Get()
		listed := slices.Contains(changes, fmt.Sprint("wide=", w))
		if listed && (w < 2 || w > 8) || !listed && w != 1000 || n < 3 || n > 5 {
			t.Fatalf("seed %d: wide is %d and narrow is %d after %v", seed, w, n, changes)
		}
		seen[w] = true
	}
	if !seen[2] || !seen[1000] {
		t.Errorf("values %v, want the least and the normal one among them", seen)
	}
}

func TestReset(t *testing.T) {
	Lower(rand.New(rand.NewPCG(1, 0)), 1)
	if Reset(); wide.Get() != 1000 || narrow.Get() != 5 {
		t.Errorf("got %d and %d, want 1000 and 5", wide.Get(), narrow.Get())
	}
}
