package spanindex

import (
	"encoding/binary"
	"math/bits"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func numberedSpan(start, end int) ids.Span {
	return ids.Span{Start: binary.BigEndian.AppendUint32(nil, uint32(start)), End: binary.BigEndian.AppendUint32(nil, uint32(end))}
}

// TestOverlapping compares the list with a scan.
func TestOverlapping(t *testing.T) {
	for seed := range uint64(100) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		draw := func() ids.Span {
			start := rnd.IntN(100)
			return numberedSpan(start, start+1+rnd.IntN(1<<rnd.IntN(7)))
		}
		spans := make([]ids.Span, seed)
		for i := range spans {
			spans[i] = draw()
		}
		list := NewList(len(spans), func(i int) ids.Span { return spans[i] })
		for range 20 {
			span := draw()
			var want []int
			for i := range spans {
				if spans[i].Overlaps(span) {
					want = append(want, i)
				}
			}
			if got := slices.Sorted(list.Overlapping(span)); !slices.Equal(got, want) {
				t.Fatalf("seed %d: %v overlaps %v, want %v", seed, span, got, want)
			}
		}
	}
}

// TestSearchIsLogarithmic counts the nodes that a search visits. One wide span must not make it visit the narrow ones.
func TestSearchIsLogarithmic(t *testing.T) {
	const n = 50_000
	list := NewList(n, func(i int) ids.Span {
		if i == 0 {
			return numberedSpan(0, n)
		}
		return numberedSpan(i, i+1)
	})
	for i := 1; i < n; i += 7 {
		visits := 0
		search(list.nodes, numberedSpan(i, i+1), func(*node) bool {
			visits++
			return true
		})
		if limit := 3 * bits.Len(n); visits > limit {
			t.Fatalf("the search for span %d visits %d nodes, want at most %d", i, visits, limit)
		}
	}
}
