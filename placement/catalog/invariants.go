package catalog

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// checkDirectory checks that the directory lists no range that another listed range has absorbed. Other overlaps,
// and gaps, are legal, because the two halves of a split are reported separately.
func checkDirectory(ranges []*ids.Descriptor) error {
	sorted := slices.SortedFunc(slices.Values(ranges), func(a, b *ids.Descriptor) int {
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
