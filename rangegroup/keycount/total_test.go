package keycount

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestFirstCountFromTotal: the first count of nearly a whole range reads few keys, and every count is exact.
func TestFirstCountFromTotal(t *testing.T) {
	rng := newRand(t)
	m := newModel(t, 20000, 5)
	for i := range m.keys {
		if m.flip(i); rng.IntN(10) == 0 {
			m.flip(i)
		} else if rng.IntN(10) == 0 {
			m.renew(i)
		}
	}
	total := m.count(ids.UserSpace, m.newest)
	count := func(span ids.Span) (walked int) {
		t.Helper()
		c := new(Counts).Counter(m, m.newest, 0)
		m.walked = 0
		if got, err := c.CountWithin(span, ids.UserSpace, total); err != nil || got != m.count(span, m.newest) {
			t.Fatalf("%v: %d keys, want %d: %v", span, got, m.count(span, m.newest), err)
		}
		return m.walked
	}
	last := len(m.keys) - 1
	rest := ids.Span{Start: m.keys[500], End: ids.UserSpace.End}
	for _, span := range []ids.Span{rest, {Start: m.keys[100], End: m.keys[last-100]}} {
		if walked := count(span); walked > 2*stepKeys.Get() {
			t.Errorf("%v: the count has read %d keys", span, walked)
		}
	}
	for range 30 {
		count(ids.Span{Start: m.keys[rng.IntN(1500)], End: m.keys[last-rng.IntN(last)>>rng.IntN(8)]})
	}
}
