package catalog

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/invariants"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// checkDirectory checks that the directory lists no range that another listed range has absorbed. Other overlaps,
// and gaps, are legal, because the two halves of a split are reported separately. A large directory is sampled.
func checkDirectory(ranges map[ids.RangeID]*ids.Descriptor) error {
	if !invariants.Sample(len(ranges)) {
		return nil
	}
	sorted := slices.SortedFunc(maps.Values(ranges), func(a, b *ids.Descriptor) int {
		return bytes.Compare(a.Span.Start, b.Span.Start)
	})
	for i, d := range sorted {
		for _, o := range sorted[i+1:] {
			if !d.Span.Contains(o.Span.Start) {
				break
			}
			if d.Outlives(o) || o.Outlives(d) {
				return fmt.Errorf("the directory lists %v and %v, although one has absorbed the other", d, o)
			}
		}
	}
	return nil
}
