package backupcmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/salvage"
)

// TestTableNamesItsAssumption: a range with a quorum lacks nothing only if the voters that were left out had no other history.
func TestTableNamesItsAssumption(t *testing.T) {
	for _, test := range []struct {
		found []int
		warns bool
	}{{[]int{3, 3}, false}, {[]int{3, 2}, true}, {[]int{2, 1}, true}, {[]int{1, 1}, false}} {
		s := &salvage.Survey{}
		for _, found := range test.found {
			s.Ranges = append(s.Ranges, salvage.Range{Found: found, Votes: 3})
		}
		var out strings.Builder
		if err := printRanges(&out, s); err != nil {
			t.Fatal(err)
		}
		if strings.Contains(out.String(), "has not forked") != test.warns {
			t.Errorf("with %v of 3 voters:\n%s", test.found, &out)
		}
	}
}
