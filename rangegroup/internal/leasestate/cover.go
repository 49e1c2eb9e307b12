package leasestate

import (
	"cmp"
	"math"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Cover returns at most n spans that contain all of the lease's applied keys.
func (k *LeaseKeys) Cover(n int) []ids.Span { return k.table.keys.cover(k.name, n) }

// cover splits the keys of a lease where they have the shortest prefix in common, because that is where the keys of
// other applications are most likely to lie. It takes two lookups for each span.
func (x *Index) cover(name Name, n int) []ids.Span {
	s := x.find(name)
	if s == nil {
		return nil
	}
	first, _ := treeOf(s).Min()
	last, _ := treeOf(s).Max()
	runs := []keyRun{newKeyRun(first, last)}
	for len(runs) < n {
		r := slices.MinFunc(runs, func(a, b keyRun) int { return cmp.Compare(a.common, b.common) })
		if r.first == r.last {
			break
		}
		pivot := r.last[:r.common+1]
		var below, above string
		treeOf(s).Descend(pivot, func(key string) bool { below = key; return key == pivot })
		treeOf(s).Ascend(pivot, func(key string) bool { above = key; return false })
		i := slices.Index(runs, r)
		runs = slices.Replace(runs, i, i+1, newKeyRun(r.first, below), newKeyRun(above, r.last))
	}
	spans := make([]ids.Span, len(runs))
	for i, r := range runs {
		spans[i] = ids.Span{Start: []byte(r.first), End: ids.Next([]byte(r.last))}
	}
	return spans
}

// keyRun stands for the keys of a lease from first to last.
type keyRun struct {
	first, last string
	common      int // the length of their common prefix; unlimited for a single key
}

func newKeyRun(first, last string) keyRun {
	if first == last {
		return keyRun{first, last, math.MaxInt}
	}
	n := 0
	for n < len(first) && first[n] == last[n] {
		n++
	}
	return keyRun{first, last, n}
}
