package keycount

import (
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// totalOf returns the total of all keys of a model. It is not told the model's newest revision.
func totalOf(t *testing.T, m *model) *Total {
	total := NewTotal(ids.UserSpace)
	if err := total.Scan(m, 1, func() bool { return true }); err != nil {
		t.Fatal(err)
	}
	return total
}

// applyLast passes the newest version of a key to a total, as the entry at index.
func (m *model) applyLast(total *Total, i int, index uint64, late bool) {
	v := m.versions[i][len(m.versions[i])-1]
	if v.Version = 2; v.Create == v.Mod {
		v.Version = 1
	}
	ws := storage.NewWriteSet()
	ws.PutVersion(m.keys[i], &v)
	if err := total.Apply(ws.Bytes(), index, late); err != nil {
		m.t.Fatal(err)
	}
}

// TestTotal: a total is exact at every revision that it answers for, and answers for the recent ones.
func TestTotal(t *testing.T) {
	rng := newRand(t)
	m := newModel(t, 200, 4)
	for range 300 {
		m.flip(rng.IntN(len(m.keys)))
	}
	total, began := totalOf(t, m), m.newest
	for index := range uint64(2000) {
		// Two keys, whose entries are applied in either order, like those of cross-range transactions.
		a, b := rng.IntN(100), 100+rng.IntN(100)
		m.flip(a)
		[]func(int){m.put, m.flip}[rng.IntN(2)](b)
		if rng.IntN(2) == 0 {
			a, b = b, a
		}
		m.applyLast(total, a, 2*index, false)
		m.applyLast(total, b, 2*index+1, true)
		at := max(1, m.newest-ids.Revision(rng.IntN(2*recentMax.Get())))
		got, ok := total.At(at)
		if want := m.count(ids.UserSpace, at); ok && got != want || !ok && at >= max(began, m.newest-ids.Revision(recentMax.Get()/2)) {
			t.Fatalf("at %d of %d: %d keys (known: %v), want %d", at, m.newest, got, ok, want)
		}
	}
	if len(total.recent) >= recentMax.Get() {
		t.Errorf("it remembers %d revisions", len(total.recent))
	}
}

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
	total := totalOf(t, m)
	count := func(span ids.Span, index uint64) (walked int) {
		t.Helper()
		c := new(Counts).Counter(m, m.newest, 0)
		c.Use(total, index)
		m.walked = 0
		if got, err := c.Count(span); err != nil || got != m.count(span, m.newest) {
			t.Fatalf("%v: %d keys, want %d: %v", span, got, m.count(span, m.newest), err)
		}
		return m.walked
	}
	last := len(m.keys) - 1
	rest := ids.Span{Start: m.keys[500], End: ids.UserSpace.End}
	for _, span := range []ids.Span{rest, {Start: m.keys[100], End: m.keys[last-100]}} {
		if walked := count(span, 0); walked > 2*stepKeys.Get() {
			t.Errorf("%v: the count has read %d keys", span, walked)
		}
	}
	for range 30 {
		count(ids.Span{Start: m.keys[rng.IntN(1500)], End: m.keys[last-rng.IntN(last)>>rng.IntN(8)]}, 0)
	}

	// A transaction is resolved outside the span, after the view was pinned. The view does not have it.
	ws := storage.NewWriteSet()
	ws.PutVersion(ids.UserKey([]byte("!")), &storage.Version{Mod: m.newest, Create: m.newest, Version: 1})
	if err := total.Apply(ws.Bytes(), 8, true); err != nil {
		t.Fatal(err)
	}
	count(rest, 7)
}
