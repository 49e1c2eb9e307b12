package keyfilter

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestSet compares a Set with a list of spans. Removed spans must leave nothing behind.
func TestSet(t *testing.T) {
	const keys = 20
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var set Set
		var spans []ids.Span
		for range 200 {
			if len(spans) > 0 && rng.IntN(2) == 0 {
				i := rng.IntN(len(spans))
				set.Apply(Change{Span: spans[i], Remove: true})
				spans = slices.Delete(spans, i, i+1)
			} else {
				span := ids.Span{Start: []byte{byte(rng.IntN(keys))}, End: []byte{byte(rng.IntN(keys))}}
				if rng.IntN(3) == 0 {
					span.End = ids.Next(span.Start)
				}
				set.Apply(Change{Span: span})
				spans = append(spans, span)
			}
			for k := range byte(keys) {
				want := slices.ContainsFunc(spans, func(s ids.Span) bool { return s.Contains([]byte{k}) })
				if set.Contains([]byte{k}) != want || stepsLocked(&set).Len()+len(set.keys) > 2*len(spans) {
					t.Fatalf("seed %d: key %d in %v: want %v; %d steps", seed, k, spans, want, stepsLocked(&set).Len())
				}
			}
		}
	}
}
