package locktable

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestCheckOfRevocation: a transaction may hold a key between those of a revocation, but none of them.
func TestCheckOfRevocation(t *testing.T) {
	for _, tc := range []struct {
		lease ids.Span // the lease has all of its keys
		valid bool
	}{
		{span("a", "c"), true},
		{span("a", "z"), false},
	} {
		holders := []*Party{
			{Attempt: ids.Attempt{Node: 1}, Locks: []Lock{{span("a", "z"), true}}, Only: tc.lease},
			{Attempt: ids.Attempt{Node: 2}, Locks: []Lock{{span("m", ""), true}}},
		}
		var table Table[int]
		for _, h := range holders {
			table.Hold(h)
		}
		if err := table.Check(holders, false); (err == nil) != tc.valid {
			t.Errorf("with the lease keys %v, Check returns %v", tc.lease, err)
		}
	}
}
