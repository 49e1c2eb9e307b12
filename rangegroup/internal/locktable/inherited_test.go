package locktable

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// leasedSpan is a lease that has all keys of a span.
type leasedSpan struct {
	ids.Span
	narrows bool
}

func (l leasedSpan) NarrowsExclusive() bool { return l.narrows }

// TestCheckOfInheritedRevocation: a transaction was granted a key between those of a revocation. That stays valid under
// a leader that does not narrow locks yet.
func TestCheckOfInheritedRevocation(t *testing.T) {
	for _, tc := range []struct {
		lease leasedSpan
		valid bool
	}{
		{leasedSpan{span("a", "c"), true}, true},
		{leasedSpan{span("a", "c"), false}, true},
		{leasedSpan{span("a", "z"), true}, false},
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
			t.Errorf("with the lease keys %v, narrowed: %v: Check returns %v", tc.lease.Span, tc.lease.narrows, err)
		}
	}
}
