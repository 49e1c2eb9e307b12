package delta

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
)

func random(rng *rand.Rand, n, letters int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(rng.IntN(letters))
	}
	return b
}

// edit replaces some short runs by others of a different length.
func edit(rng *rand.Rand, base []byte, edits int) []byte {
	value := slices.Clone(base)
	for range edits {
		at := rng.IntN(len(value) + 1)
		value = slices.Replace(value, at, min(len(value), at+rng.IntN(20)), random(rng, rng.IntN(20), 256)...)
	}
	return value
}

// TestRoundTrip: a delta restores its value, and its size depends on the edits. A damaged one causes no panic.
func TestRoundTrip(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		letters, edits := []int{1, 2, 256}[seed%3], rng.IntN(8)
		base := random(rng, rng.IntN(1<<rng.IntN(15)), letters)
		value := edit(rng, base, edits)
		d := Encode(base, value)
		if letters == 256 && len(base) > 2000 && (d == nil || len(d) > 20+100*edits) {
			t.Fatalf("seed %d: %d edits of %d bytes take %d bytes", seed, edits, len(base), len(d))
		}
		if d == nil {
			continue
		}
		if got, err := Apply(base, d); err != nil || !bytes.Equal(got, value) {
			t.Fatalf("seed %d: got another value, or %v", seed, err)
		}
		if got, err := Apply(base, d[:rng.IntN(len(d))]); err == nil && !bytes.Equal(got, value) {
			t.Fatalf("seed %d: a truncated delta gave another value", seed)
		}
		d[rng.IntN(len(d))] = byte(rng.Uint32())
		_, _ = Apply(base[:rng.IntN(len(base)+1)], d)
	}
}

func TestUnrelatedValue(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	if d := Encode(random(rng, 5000, 256), random(rng, 5000, 256)); d != nil {
		t.Errorf("got a delta of %d bytes", len(d))
	}
}

// TestFormat: nodes of different releases must agree on it.
func TestFormat(t *testing.T) {
	if got, err := Apply([]byte("abcdef"), []byte("\x06\x02xy\x03\x01\x01z\x00\x00")); string(got) != "xybcdz" {
		t.Errorf("got %q, %v", got, err)
	}
}

func BenchmarkEncode(b *testing.B) {
	rng := rand.New(rand.NewPCG(1, 0))
	base := random(rng, 10_000, 256)
	for name, value := range map[string][]byte{"similar": edit(rng, base, 5), "unrelated": random(rng, 10_000, 256)} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				Encode(base, value)
			}
		})
	}
}
