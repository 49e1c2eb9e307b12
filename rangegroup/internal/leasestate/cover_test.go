package leasestate

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestCover: a cover has every key of its lease, and leaves out the prefixes between them if it has enough spans.
func TestCover(t *testing.T) {
	for seed := range uint64(300) {
		rng, name := rand.New(rand.NewPCG(seed, 0)), Name{ID: 1, Incarnation: 1}
		var x Index
		keys := make([][]byte, 1+rng.IntN(100))
		for i := range keys {
			keys[i] = []byte{"ace"[rng.IntN(3)]}
			for range rng.IntN(5) {
				keys[i] = append(keys[i], "\x00x\xff"[rng.IntN(3)])
			}
			x.Attach(name, keys[i])
		}
		n := 1 + rng.IntN(20)
		spans := x.cover(name, n)
		covered := func(key []byte) bool {
			return slices.ContainsFunc(spans, func(s ids.Span) bool { return s.Contains(key) })
		}
		if missing := slices.DeleteFunc(keys, covered); len(missing) > 0 || len(spans) > n {
			t.Fatalf("seed %d: %d of at most %d spans, which lack %q", seed, len(spans), n, missing)
		}
		if n >= 3 && (covered([]byte("b")) || covered([]byte("d"))) {
			t.Fatalf("seed %d: %q includes an unrelated prefix", seed, spans)
		}
	}
}
