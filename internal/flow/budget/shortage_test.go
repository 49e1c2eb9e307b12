package budget

import (
	"strings"
	"testing"
)

// Connections and streams can take the total above what writes may use. Small requests still pass, within bounds.
func TestReserveOfSmallRequests(t *testing.T) {
	for _, c := range []Class{Writes, Reads} {
		b := New(160 * mib)
		b.Count(Responses, 160*mib)
		if !b.Try(c, 5*mib) || b.Try(c, 1) {
			t.Errorf("%v: the reserve is not 5 MiB", c)
		}
		b.Count(c, -5*mib)
		b.Count(Responses, 20*mib)
		if b.Try(c, 1) {
			t.Errorf("%v: the reserve lets the total grow without bound", c)
		}
	}
}

func TestShortageNamesLargestParty(t *testing.T) {
	b := New(160 * mib)
	large := b.NewHolding(Streams, Party{User: "large"}, func(int64) {})
	large.Count(b.Most(Streams))
	if err := b.NewHolding(Streams, Party{}, func(int64) {}).Take(mib); err == nil {
		t.Fatal("a full class has admitted a stream")
	}
	if err := b.Shortage(); err == nil || !strings.Contains(err.Error(), `streams was full; user "large"`) {
		t.Errorf("got %v", err)
	}
}
