package removal

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestJudge(t *testing.T) {
	voters := []ids.NodeID{1, 2, 3, 4, 5}
	for name, tc := range map[string]struct {
		removals, fences []ids.NodeID
		want             Verdict
	}{
		"no claims":             {nil, nil, Undecided},
		"a minority":            {[]ids.NodeID{1}, []ids.NodeID{2}, Undecided},
		"nodes without a vote":  {[]ids.NodeID{1, 6, 7, 8}, nil, Undecided},
		"a majority":            {[]ids.NodeID{1, 2, 3}, nil, Removed},
		"fences":                {nil, []ids.NodeID{1, 2, 3, 4}, Fenced},
		"a fence tips the vote": {[]ids.NodeID{1, 2}, []ids.NodeID{3}, Fenced},
	} {
		var cs Claims
		for _, by := range tc.removals {
			cs.Add(by, false)
		}
		for _, by := range tc.fences {
			cs.Add(by, true)
		}
		if got := Judge(cs.All(), voters); got != tc.want {
			t.Errorf("%s: got %d, want %d", name, got, tc.want)
		}
	}
}
