package rangegroup

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestDivide checks the proposed keys against requests that were not sampled.
func TestDivide(t *testing.T) {
	const keys, perTenant, pieces = 100_000, 1000, 12
	var rng *rand.Rand
	key := func(i int) []byte { return ids.UserKey(fmt.Appendf(nil, "/%03d/%03d", i/perTenant, i%perTenant)) }
	both := func(a, b int) ids.Span { return ids.Span{Start: key(min(a, b)), End: ids.Next(key(max(a, b)))} }
	one := func(i int) ids.Span { return both(i, i) }
	for _, tc := range []struct {
		name, obstacle string
		request        func(n int) ids.Span
	}{
		{"uniform", "", func(int) ids.Span { return one(rng.IntN(keys)) }},
		{"skewed", "", func(int) ids.Span { return one(int(math.Pow(keys, rng.Float64())) * 7919 % keys) }},
		{"tenants", "", func(int) ids.Span { i := rng.IntN(keys); return both(i, i-i%perTenant+rng.IntN(perTenant)) }},
		{"random pairs", cost.Crossed, func(int) ids.Span { return both(rng.IntN(keys), rng.IntN(keys)) }},
		{"whole lists", cost.Crossed, func(int) ids.Span { return both(0, keys) }},
		{"one key", cost.SingleKey, func(int) ids.Span { return one(7) }},
		{"rising keys", cost.Moving, func(n int) ids.Span { return one(n + rng.IntN(500)) }},
	} {
		for seed := range uint64(2) {
			rng = rand.New(rand.NewPCG(seed, 0))
			var s samples
			s.densePeriod.Store(1)
			for n := range samplesDense + 100 {
				s.add(tc.request(n), cost.Request)
			}
			d := LoadSampler{&s, ids.UserSpace}.Divide(pieces)
			if d.Obstacle != tc.obstacle || !slices.IsSortedFunc(d.Keys, bytes.Compare) || len(s.recent) != samplesDense {
				t.Fatalf("%s, seed %d: %q from %d samples", tc.name, seed, d, len(s.recent))
			}
			if d.Obstacle != "" {
				continue
			}
			load, crossing := make([]int, pieces), 0
			for n := range 500 * pieces {
				span := tc.request(n)
				i := pieceOf(d.Keys, span.Start)
				if load[i]++; i != pieceOf(d.Keys, span.End) {
					crossing++
				}
			}
			if slices.Max(load) > 800 || crossing > 0 {
				t.Errorf("%s, seed %d: loads %v, and %d requests cross %q", tc.name, seed, load, crossing, d.Keys)
			}
		}
	}
	if d := (LoadSampler{samples: &samples{}}).Divide(pieces); d.Obstacle != cost.Unsampled {
		t.Errorf("without samples: %q", d)
	}
}
