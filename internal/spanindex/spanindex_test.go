package spanindex

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestAround compares the index with a scan of disjoint replicas that come and go.
func TestAround(t *testing.T) {
	span := func(start, end int) ids.Span { return ids.Span{Start: []byte{byte(start)}, End: []byte{byte(end)}} }
	for seed := range uint64(20) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		var x Index[*ids.Descriptor]
		var all []*ids.Descriptor
		for step := range 500 {
			start := rnd.IntN(240)
			d := &ids.Descriptor{ID: ids.RangeID(step + 1), Span: span(start, start+1+rnd.IntN(10))}
			found := x.Around(d.Span)
			want := slices.DeleteFunc(slices.Clone(all), func(o *ids.Descriptor) bool { return !o.Span.Overlaps(d.Span) })
			missed := slices.ContainsFunc(want, func(o *ids.Descriptor) bool { return !slices.Contains(found, o) })
			if missed || len(found) > len(want)+1 {
				t.Fatalf("seed %d: around %v are %v, want %v and at most one more", seed, d.Span, found, want)
			}
			for _, o := range want {
				x.Remove(o.ID)
			}
			all = append(slices.DeleteFunc(all, func(o *ids.Descriptor) bool { return slices.Contains(want, o) }), d)
			x.Add(d, d)
		}
	}
}
