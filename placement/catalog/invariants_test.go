package catalog

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestInvariants(t *testing.T) {
	type spans = map[string]ids.Generation
	for _, c := range []struct {
		ranges spans
		valid  bool
	}{
		{spans{"am": 2, "mz": 2}, true},
		{spans{"am": 2}, true},          // the right half of a split is not reported yet
		{spans{"az": 1, "mz": 2}, true}, // the left half is not
		{spans{"az": 3, "mz": 2}, false},
		{spans{"az": 3, "cm": 4, "mz": 2}, false},
		{spans{"am": 3, "az": 2}, false},
	} {
		ranges := []*ids.Descriptor{{ID: ids.PlacementRange, Generation: 9}}
		for s, gen := range c.ranges {
			id := ids.FirstUserRange + ids.RangeID(len(ranges))
			ranges = append(ranges, &ids.Descriptor{ID: id, Generation: gen, Span: ids.UserSpan([]byte(s[:1]), []byte(s[1:]))})
		}
		if err := checkDirectory(ranges); (err == nil) != c.valid {
			t.Errorf("%v: %v", c.ranges, err)
		}
	}
}
