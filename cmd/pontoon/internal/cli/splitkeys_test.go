package cli

import (
	"bytes"
	"fmt"
	"slices"
	"sort"
	"testing"
)

// TestSplitKeys: the keys ascend within the prefix, and divide evenly drawn keys into nearly equal parts.
func TestSplitKeys(t *testing.T) {
	for _, n := range []int{2, 3, 16, 17, 100, 1000} {
		keys := SplitKeys([]byte("/p/"), "fedcba9876543210a", n)
		if len(keys) != n-1 || !slices.IsSortedFunc(keys, bytes.Compare) {
			t.Fatalf("%d parts: %q", n, keys)
		}
		parts := make([]int, n)
		for i := range 1 << 16 {
			key := fmt.Appendf(nil, "/p/%04x", i)
			parts[sort.Search(len(keys), func(k int) bool { return bytes.Compare(keys[k], key) > 0 })]++
		}
		if least, most := slices.Min(parts), slices.Max(parts); most > least+least/10 {
			t.Errorf("%d parts have %d to %d keys", n, least, most)
		}
	}
	if keys := SplitKeys(nil, "aa", 4); keys != nil {
		t.Errorf("an alphabet of one character gives %q", keys)
	}
}
