package balancer

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestPlaces compares the tree with a search over all nodes.
func TestPlaces(t *testing.T) {
	seed := longtest.NextSeed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 300 {
		labels := []string{"region", "zone", "rack"}[:rng.IntN(4)]
		accounts, keys := make([]account, 1+rng.IntN(30)), []float64{}
		for i := range accounts {
			accounts[i].Node = &Node{Labels: map[string]string{}}
			for _, l := range labels {
				if rng.IntN(10) > 0 {
					accounts[i].Labels[l] = fmt.Sprint(rng.IntN(3))
				}
			}
			keys = append(keys, randomKey(rng))
		}
		var tree places
		tree.grow(accounts, labels)
		tree.setKeys(func(n int32) float64 { return keys[n] })
		for range 50 {
			n := int32(rng.IntN(len(accounts)))
			keys[n] = randomKey(rng)
			tree.setKey(n, keys[n])
			var others []int32
			for _, o := range rng.Perm(len(accounts))[:rng.IntN(min(5, len(accounts)+1))] {
				others = append(others, int32(o))
			}
			got, want := tree.find(others), lookEverywhere(&tree, keys, others)
			if got.exists() != want.exists() || want.exists() && (got.cost != want.cost || got.key != want.key || keys[got.node] != want.key) {
				t.Fatalf("seed %d: beside %v of %d nodes: %+v, want %+v", seed, others, len(accounts), got, want)
			}
		}
	}
}

func randomKey(rng *rand.Rand) float64 {
	switch rng.IntN(5) {
	case 0:
		return keyNone
	case 1:
		return keyFull
	}
	return rng.Float64()
}

// lookEverywhere does what find does, by a search over all nodes.
func lookEverywhere(tree *places, keys []float64, others []int32) spot {
	best := spot{key: keyNone}
	for n, key := range keys {
		if key == keyNone || slices.Contains(others, int32(n)) {
			continue
		}
		s := spot{node: int32(n), key: key}
		for _, o := range others {
			s.cost += tree.shared(int32(n), o)
		}
		if !best.exists() || s.cost < best.cost || s.cost == best.cost && s.key < best.key {
			best = s
		}
	}
	return best
}
