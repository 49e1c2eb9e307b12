package directory

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/ordered"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// model is the directory of earlier releases, which scans a map. Replicas of both kinds apply the same log, so
// they must agree on every update.
type model map[ids.RangeID]*ids.Descriptor

func (m model) update(d *ids.Descriptor) (stored bool, absorbed []ids.RangeID) {
	if old := m[d.ID]; old != nil && old.Generation >= d.Generation {
		return false, nil
	}
	for _, o := range m.all() {
		if o.Outlives(d) {
			return false, nil
		}
		if d.Outlives(o) {
			absorbed = append(absorbed, o.ID)
		}
	}
	for _, id := range absorbed {
		delete(m, id)
	}
	m[d.ID] = d
	return true, absorbed
}

func (m model) all() []*ids.Descriptor {
	return slices.SortedFunc(maps.Values(m), func(a, b *ids.Descriptor) int { return cmp.Compare(a.ID, b.ID) })
}

func (m model) touching(s ids.Span) []*ids.Descriptor {
	ds := slices.DeleteFunc(m.all(), func(d *ids.Descriptor) bool {
		return bytes.Compare(d.Span.Start, s.End) >= 0 || bytes.Compare(d.Span.End, s.Start) < 0
	})
	slices.SortStableFunc(ds, func(a, b *ids.Descriptor) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	return ds
}

func span(start, end int) ids.Span {
	return ids.Span{Start: ids.UserKey(fmt.Appendf(nil, "%07d", start)), End: ids.UserKey(fmt.Appendf(nil, "%07d", end))}
}

// TestAgainstModel applies arbitrary descriptors, which overlap far more than those of a real cluster.
func TestAgainstModel(t *testing.T) {
	for seed := range uint64(30) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		keys := 10 << (seed % 8)
		randomSpan := func(least int) ids.Span {
			start := rnd.IntN(keys)
			return span(start, start+least+rnd.IntN(1<<rnd.IntN(6)))
		}
		dir, want := New(), model{}
		snapshot, then := dir.Snapshot(), model{}
		for step := range 400 {
			d := &ids.Descriptor{
				ID: ids.RangeID(2 + rnd.IntN(keys)), Span: randomSpan(1), Generation: ids.Generation(step/50 + rnd.IntN(4)),
			}
			if rnd.IntN(50) == 0 {
				d.ID, d.Span = ids.PlacementRange, ids.Span{}
			}
			stored, absorbed := dir.Update(d)
			if s, a := want.update(d); s != stored || !slices.Equal(a, absorbed) {
				t.Fatalf("seed %d: %v: stored %v and absorbed %v, want %v and %v", seed, d, stored, absorbed, s, a)
			}
			s := randomSpan(0)
			for dir, want := range map[*Directory]model{dir: want, snapshot: then} {
				if got := slices.Collect(dir.Touching(s)); !slices.Equal(got, want.touching(s)) {
					t.Fatalf("seed %d: %v touches %v, want %v", seed, s, got, want.touching(s))
				}
				if !slices.Equal(dir.All(), want.all()) || dir.Get(d.ID) != want[d.ID] {
					t.Fatalf("seed %d: the directory has %v, want %v", seed, dir.All(), want.all())
				}
			}
			if step%40 == 0 {
				snapshot, then = dir.Snapshot(), maps.Clone(want)
			}
		}
	}
}

// TestLogarithmicCost counts the key comparisons of a split and a lookup.
func TestLogarithmicCost(t *testing.T) {
	cost := func(ranges int) (comparisons int) {
		dir := New()
		dir.byStart = ordered.New(func(a, b *ids.Descriptor) bool { comparisons++; return startsBefore(a, b) })
		for i := range ranges {
			dir.Put(&ids.Descriptor{ID: ids.RangeID(i + 2), Generation: 1, Span: span(2*i, 2*i+2)})
		}
		comparisons = 0
		dir.Update(&ids.Descriptor{ID: 1 << 30, Generation: 2, Span: span(ranges+1, ranges+2)})
		dir.Update(&ids.Descriptor{ID: ids.RangeID(ranges/2 + 2), Generation: 2, Span: span(ranges, ranges+1)})
		if got := slices.Collect(dir.Touching(span(ranges+1, ranges+2))); len(got) != 2 || dir.wide.Len() != 0 {
			t.Fatalf("after the split: found %v, and %d descriptors overlap", got, dir.wide.Len())
		}
		return comparisons
	}
	if few, many := cost(300), cost(30_000); many > 3*few {
		t.Errorf("%d comparisons with 300 ranges, %d with 30,000", few, many)
	}
}
