package removal

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestNoQuorum(t *testing.T) {
	for name, tc := range map[string]struct {
		by   []ids.NodeID
		want bool
	}{
		"no claims":            {nil, false},
		"a minority":           {[]ids.NodeID{1, 2}, false},
		"nodes without a vote": {[]ids.NodeID{1, 6, 7, 8}, false},
		"a majority":           {[]ids.NodeID{1, 2, 3}, true},
	} {
		var cs Claims
		for _, by := range tc.by {
			cs.Add(by, false, false)
		}
		if got := NoQuorum(cs.All(), []ids.NodeID{1, 2, 3, 4, 5}); got != tc.want || Committed(cs.All()) {
			t.Errorf("%s: got %t, and committed: %t", name, got, Committed(cs.All()))
		}
	}
}
