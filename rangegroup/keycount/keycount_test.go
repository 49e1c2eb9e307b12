package keycount

import (
	"bytes"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

var seedFlag = flag.Uint64("keycount.seed", 0, "seed of random tests (default: derived from TEST_FIRST_SEED)")

func newRand(t *testing.T) *rand.Rand {
	seed := *seedFlag
	if seed == 0 {
		seed = longtest.NextSeed(t)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("seed: -keycount.seed=%d", seed)
		}
	})
	return rand.New(rand.NewPCG(seed, 0))
}

// model has the whole history of some keys.
type model struct {
	keys     [][]byte
	versions [][]storage.Version // by key, from old to new
	newest   ids.Revision
	walked   int // keys and versions that were read

	t         *testing.T
	collected ids.Revision // no older history may be read
}

func newModel(t *testing.T, keys, width int) *model {
	m := &model{versions: make([][]storage.Version, keys), newest: 1, t: t}
	for i := range keys {
		m.keys = append(m.keys, ids.UserKey(fmt.Appendf(nil, "%0*d", width, i)))
	}
	return m
}

// flip puts a key that is not there, or deletes it.
func (m *model) flip(i int) {
	if m.isLive(i, m.newest) {
		m.newest++
		m.versions[i] = append(m.versions[i], storage.Version{Mod: m.newest, Tombstone: true})
		return
	}
	m.put(i)
}

func (m *model) put(i int) {
	old := m.versions[i]
	m.newest++
	v := storage.Version{Mod: m.newest, Create: m.newest}
	if m.isLive(i, m.newest) {
		v.Create = old[len(old)-1].Create
	}
	m.versions[i] = append(old, v)
}

// renew deletes a key that is there, and puts it again at the same revision.
func (m *model) renew(i int) {
	if !m.isLive(i, m.newest) {
		return
	}
	m.flip(i)
	m.versions[i][len(m.versions[i])-1].Replaced = true
	m.newest--
	m.put(i)
}

func (m *model) isLive(i int, at ids.Revision) bool {
	all := m.versions[i]
	n := sort.Search(len(all), func(j int) bool { return all[j].Mod > at })
	return n > 0 && !all[n-1].Tombstone
}

func (m *model) from(key []byte) int {
	return sort.Search(len(m.keys), func(i int) bool { return bytes.Compare(m.keys[i], key) >= 0 })
}

// Keys implements View.
func (m *model) Keys(span ids.Span, at ids.Revision, fn func(key []byte) bool) error {
	buf := []byte{}
	for i := m.from(span.Start); i < m.from(span.End); i++ {
		if !m.isLive(i, at) {
			continue
		}
		m.walked++
		buf = append(buf[:0], m.keys[i]...)
		more := fn(buf)
		clear(buf) // the key is valid only during the call
		if !more {
			break
		}
	}
	return nil
}

// Versions implements View.
func (m *model) Versions(span ids.Span, from, to ids.Revision, fn func([]byte, *storage.Version) bool) error {
	for i := m.from(span.Start); i < m.from(span.End); i++ {
		for _, v := range slices.Backward(m.versions[i]) {

			if v.Mod <= from || v.Mod > to {
				continue
			}
			m.walked++
			if v.Mod <= m.collected {
				m.t.Fatalf("a count relies on history since %d, and it is there since %d", from, m.collected)
			}
			if !fn(m.keys[i], &v) {
				return nil
			}
		}
	}
	return nil
}

func (m *model) count(span ids.Span, at ids.Revision) (n int64) {
	for i := m.from(span.Start); i < m.from(span.End); i++ {
		if m.isLive(i, at) {
			n++
		}
	}
	return n
}

func (m *model) anySpan(rng *rand.Rand) ids.Span {
	a, b := rng.IntN(len(m.keys)), rng.IntN(len(m.keys)+1)
	s := ids.Span{Start: m.keys[min(a, b)], End: ids.UserSpace.End}
	if b < len(m.keys) {
		s.End = m.keys[max(a, b)]
	}
	if rng.IntN(2) == 0 {
		s.Start = ids.Next(s.Start)
	}
	return s
}

func (c *Counts) check(t *testing.T) {
	t.Helper()
	sum := 0
	for rev, n := range c.revisions {
		was := n.bytes
		if n.measure(); n.bytes != was {
			t.Fatalf("notes of revision %d count as %d bytes and have %d", rev, was, n.bytes)
		}
		sum += n.bytes
		for i, r := range n.runs {
			if len(r.keys) < 2 || len(r.keys) != len(r.before) || r.before[0] != 0 {
				t.Fatalf("revision %d has a broken run %v, %v", rev, r.keys, r.before)
			}
			if i > 0 && bytes.Compare(n.runs[i-1].end(), r.start()) >= 0 {
				t.Fatalf("runs of revision %d are not apart", rev)
			}
		}
	}
	if sum != c.bytes || sum > bytesMax || len(c.revisions) > revisionsMax {
		t.Fatalf("%d revisions with %d bytes, counted as %d", len(c.revisions), sum, c.bytes)
	}
}

// Every count must be that of a plain walk: of lists in pages, of any other span, at any revision, in parts
// as ranges are split and merged, while keys come and go.
func TestCountsAreExact(t *testing.T) {
	longtest.Skip(t)
	rng := newRand(t)
	m, c := newModel(t, 12_000, 8), &Counts{}
	for i := range m.keys {
		if rng.IntN(5) > 0 {
			m.flip(i)
		}
	}
	var old []ids.Revision
	var bounds [][]byte // of ranges
	for range 3000 {
		for range rng.IntN(4) {
			m.flip(rng.IntN(len(m.keys)))
			m.put(rng.IntN(len(m.keys)))
			m.renew(rng.IntN(len(m.keys)))
		}
		at := m.newest
		if len(old) > 0 && rng.IntN(8) > 0 {
			at = old[rng.IntN(len(old))]
		} else if old = append(old, at); len(old) > 10 {
			old = old[1:]
		}
		if rng.IntN(20) == 0 {
			bounds = nil
			for range rng.IntN(4) {
				bounds = append(bounds, m.keys[rng.IntN(len(m.keys))])
			}
			sort.Slice(bounds, func(i, j int) bool { return bytes.Compare(bounds[i], bounds[j]) < 0 })
		}
		whole := m.anySpan(rng)
		for _, end := range append(bounds, ids.UserSpace.End) {
			part := whole.Intersect(ids.Span{Start: whole.Start, End: end})
			if part.Empty() {
				continue
			}
			whole.Start = part.End
			if rng.IntN(50) == 0 {
				m.collected = at
			}
			if at < m.collected {
				continue
			}
			counter := c.Counter(m, at, m.collected)
			got, err := counter.CountWithin(part, ids.Span{}, 0)
			if want := m.count(part, at); err != nil || got != want {
				t.Fatalf("%v at revision %d has %d keys, not %d (%v)", part, at, want, got, err)
			}
			if rng.IntN(5) > 0 {
				counter.Keep()
			}
			c.check(t)
		}
	}
}

// Pages of a list must not walk over the rest of it, even if another node serves most of them.
func TestPagesWalkLittle(t *testing.T) {
	m, c := newModel(t, 100_000, 8), &Counts{}
	for i := range m.keys {
		m.flip(i)
	}
	at := m.newest
	for page := range 200 {
		m.flip(page) // which changes nothing at the list's revision
		if page%3 != 0 {
			continue
		}
		m.walked = 0
		span := ids.Span{Start: ids.Next(m.keys[page*500+499]), End: ids.UserSpace.End}
		counter := c.Counter(m, at, m.collected)
		n, err := counter.CountWithin(span, ids.Span{}, 0)
		if want := int64(len(m.keys) - page*500 - 500); err != nil || n != want {
			t.Fatalf("page %d: %d keys follow, not %d (%v)", page, want, n, err)
		}
		counter.Keep()
		if page > 0 && m.walked > stepKeys.Get() {
			t.Fatalf("page %d walked over %d keys", page, m.walked)
		}
	}
}

// A list at a new revision must read what has changed since the last one, and not all keys.
func TestNewRevisionsReadChanges(t *testing.T) {
	rng := newRand(t)
	m, c := newModel(t, 100_000, 8), &Counts{}
	for i := range m.keys {
		m.flip(i)
	}
	for round := range 20 {
		m.walked = 0
		counter := c.Counter(m, m.newest, 0)
		if got, _ := counter.CountWithin(ids.UserSpace, ids.Span{}, 0); got != m.count(ids.UserSpace, m.newest) {
			t.Fatalf("%d keys, not %d", m.count(ids.UserSpace, m.newest), got)
		}
		counter.Keep()
		if round > 0 && m.walked > 100+stepKeys.Get() {
			t.Fatalf("a count reads %d keys and versions after 100 changes", m.walked)
		}
		for range 100 {
			m.flip(rng.IntN(len(m.keys)))
		}
	}
}

// While keys are added at the end of a list, its notes must not get further and further apart there.
func TestNotesFollowGrowth(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("long and single-threaded")
	}
	m, c := newModel(t, 100_000, 8), &Counts{}
	count := func(from int) {
		t.Helper()
		span := ids.Span{Start: m.keys[from], End: ids.UserSpace.End}
		counter := c.Counter(m, m.newest, 0)
		if got, _ := counter.CountWithin(span, ids.Span{}, 0); got != m.count(span, m.newest) {
			t.Fatalf("%d keys, not %d", m.count(span, m.newest), got)
		}
		counter.Keep()
		c.check(t)
	}
	for i := range m.keys {
		m.flip(i)
		if i%2000 != 0 || i == 0 {
			continue
		}
		count(0)
		m.walked = 0
		if count(i - 1500); m.walked > (grownMax+1)*stepKeys.Get() {
			t.Fatalf("with %d keys, a page walks over %d", i, m.walked)
		}
	}
}

// The notes of many revisions, or of very long keys, must stay within their memory, and the counts right.
func TestNotesAreBounded(t *testing.T) {
	longtest.Skip(t)
	if testing.Short() {
		t.Skip("long and single-threaded")
	}
	rng := newRand(t)
	for _, width := range []int{8, 100_000} {
		m, c := newModel(t, 3000, 8), &Counts{}
		if width > 8 {
			m = newModel(t, 3000, 8)
			for i := range m.keys {
				m.keys[i] = append(m.keys[i], make([]byte, width)...)
			}
		}
		for i := range m.keys {
			m.flip(i)
		}
		for range 3 * revisionsMax {
			m.flip(rng.IntN(len(m.keys)))
			for range 2 {
				counter := c.Counter(m, m.newest, 0)
				span := m.anySpan(rng)
				if got, _ := counter.CountWithin(span, ids.Span{}, 0); got != m.count(span, m.newest) {
					t.Fatalf("%d keys of %d bytes, not %d", m.count(span, m.newest), width, got)
				}
				counter.Keep()
				c.check(t)
			}
		}
	}
}

// A run that is longer than its share of the memory keeps fewer notes.
func TestLongRunsKeepFewerNotes(t *testing.T) {
	n := &notes{}
	r := run{}
	for i := range 1001 {
		r.note(fmt.Appendf(nil, "%04d", i), int64(i))
	}
	n.add(r)
	for n.thin() {
		kept := n.runs[0]
		for i, k := range kept.keys {
			if want := fmt.Sprintf("%04d", kept.before[i]); string(k) != want {
				t.Fatalf("there are %d keys before %s", kept.before[i], k)
			}
		}
		if string(kept.start()) != "0000" || string(kept.end()) != "1000" {
			t.Fatalf("the run is now from %s to %s", kept.start(), kept.end())
		}
	}
	if got := len(n.runs[0].keys); got != 2 {
		t.Fatalf("%d notes are left", got)
	}
}

// What was counted before Forget may be wrong, so a reader that is under way must not bring it back.
func TestForget(t *testing.T) {
	m, c := newModel(t, 5000, 8), &Counts{}
	for i := range m.keys {
		m.flip(i)
	}
	for range 2 {
		counter := c.Counter(m, m.newest, 0)
		if n, _ := counter.CountWithin(ids.UserSpace, ids.Span{}, 0); n != 5000 {
			t.Fatalf("%d keys", n)
		}
		c.Forget()
		counter.Keep()
		if len(c.revisions) != 0 {
			t.Fatal("a count of before is still there")
		}
	}
}

// TestUpdateOverMisleadingVersions: restored and very old histories have versions that only seem to change the count.
func TestUpdateOverMisleadingVersions(t *testing.T) {
	const at = 10_000
	for i, v := range []storage.Version{
		{Mod: at, Tombstone: true},        // a snapshot's marker
		{Mod: at, Op: 1, Tombstone: true}, // of an absent key
		{Mod: at, Op: 1, Create: at},      // of a live key
	} {
		m, counts := newModel(t, 3000, 4), new(Counts)
		m.keys[0] = ids.UserKey([]byte{0})
		for k := 2; k < len(m.keys); k++ {
			m.put(k)
		}
		m.versions[i] = append(m.versions[i], v)
		for _, rev := range []ids.Revision{at - 1, at} {
			c := counts.Counter(m, rev, 0)
			if n, err := c.CountWithin(ids.UserSpace, ids.Span{}, 0); err != nil || n != 2998 {
				t.Errorf("%+v: %d keys at %d, want 2998: %v", v, n, rev, err)
			}
			c.Keep()
		}
	}
}
