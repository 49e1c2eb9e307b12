package client

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/callspb"
)

// TestRanges learns random ranges. The newest one that holds a key decides, unless a later one has overlapped
// it: then nothing is known.
func TestRanges(t *testing.T) {
	seed := longtest.NextSeed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	key := func(i int) []byte { return fmt.Appendf(nil, "%02d", i) }
	const keys = 40
	var r ranges
	var want [keys]*callspb.Range // what is known of each key
	for step := range 2000 {
		from, to := rng.IntN(keys), rng.IntN(keys+1)
		x := &callspb.Range{Start: key(from), End: key(to), Leader: uint64(rng.IntN(4))}
		if to == keys {
			x.End = nil
		}
		r.learn(x)
		if x.Leader != 0 && from < to {
			outdated := map[*callspb.Range]bool{}
			for _, old := range want[from:to] {
				outdated[old] = true
			}
			for i := range want {
				if outdated[want[i]] {
					want[i] = nil
				}
				if i >= from && i < to {
					want[i] = x
				}
			}
		}
		for i := range want {
			if got := r.leader(key(i)); got != want[i].GetLeader() {
				t.Fatalf("seed %d, step %d: %d leads key %d, not %d", seed, step, got, i, want[i].GetLeader())
			}
		}
		for i := 1; i < len(r.all); i++ {
			if a, b := r.all[i-1], r.all[i]; len(a.End) == 0 || bytes.Compare(a.End, b.Start) > 0 {
				t.Fatalf("seed %d, step %d: %v and %v overlap", seed, step, a, b)
			}
		}
	}
}

// TestRangesMax: a client remembers a bounded number of ranges, and the last one is among them.
func TestRangesMax(t *testing.T) {
	var r ranges
	for i := range 3 * rangesMax {
		key := fmt.Appendf(nil, "%08d", i*7919%(3*rangesMax))
		r.learn(&callspb.Range{Start: key, End: append(key, 0), Leader: 5})
		if r.leader(key) != 5 {
			t.Fatalf("range %d was forgotten at once", i)
		}
	}
	if len(r.all) != rangesMax {
		t.Errorf("%d ranges are remembered", len(r.all))
	}
}
