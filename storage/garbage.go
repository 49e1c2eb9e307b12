package storage

import (
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
)

// Garbage is whatever takes disk space and can never be read again:
//
//   - records that a tombstone in a higher level hides, and the tombstone itself;
//   - values in a blob file that no table refers to;
//   - the parts of a table's file that an excision has cut out.
//
// Rewriting a span frees all three. A survey finds where that pays. It divides the keys into slabs, one for each table
// that has nothing beneath it, and assigns to them the bytes of the tables above:
//
//	L0     [-----------]
//	L5   [------] [-----------]     [----]
//	L6   [---][-----][---] [-----]
//	slab  1    2      3     4        5

// A slab is the least span that can be rewritten. It reaches from its first key to that of the next slab.
type slab struct {
	*tableSummary // its lowest table

	// reach is the last key that a step has to compact. It is beyond the lowest table if tombstones or a table of a higher level
	// begin in the gap before the next slab.
	reach []byte

	total   int64 // its share of the bytes of all tables, with their separated values
	deleted int64 // the part of total that tombstones hide
	unused  int64 // its share of the bytes in files that no table needs; they are not part of total
	// obsolete is set if it needs a file that has to go, however little garbage that has.
	obsolete bool
}

// live returns the bytes that a rewrite has to write again.
func (s *slab) live() int64 { return max(s.total-s.deleted, 0) }

func (s *slab) garbage() int64 { return s.total - s.live() + s.unused }

// local reports whether the slab has the node's own records and Raft's, instead of replicated data.
func (s *slab) local() bool { return s.first[0] >= classNode && s.first[0] < classKeyed }

// overlaps reports whether the slab's lowest table overlaps some keys.
func (s *slab) overlaps(keys pebble.KeyRange) bool {
	return cockroachkvs.Compare(s.first, keys.End) < 0 && cockroachkvs.Compare(s.last, keys.Start) >= 0
}

// liesBeneath reports whether the slab lies beneath a table that does not end before it.
func (s *slab) liesBeneath(t *tableSummary) bool {
	if t.level == s.level && t.level > 0 {
		return false // neighbors in one level can touch, where a range tombstone ends
	}
	return cockroachkvs.Compare(s.last, t.first) >= 0
}

// A survey describes the tables at one moment. All sizes are estimates of bytes on the disk.
type survey struct {
	slabs []slab // in key order
	// complete is false if Pebble has not yet loaded the statistics of a new table.
	complete bool
	// obsoleteFiles are those of the named ones that are still in use.
	obsoleteFiles map[string]bool
}

// surveyor takes surveys. Only the reclaimer's goroutine uses it.
type surveyor struct {
	e *Engine
	// located has the tombstones of the live tables, by table number, because locating them takes a read of the table.
	located map[uint64][]tombstones
}

// survey describes the current tables. The slabs that need one of the named files are marked as obsolete.
func (s *surveyor) survey(obsoleteFiles []string) (*survey, error) {
	tables, pin, err := summarizeTables(s.e)
	if err != nil {
		return nil, err
	}
	defer pin.Close()
	s.locate(tables)

	result := &survey{complete: true, obsoleteFiles: map[string]bool{}}
	result.divide(tables)
	for i := range tables {
		t := &tables[i]
		result.complete = result.complete && t.estimated
		obsolete := false
		for _, name := range obsoleteFiles {
			if slices.Contains(t.files, name) {
				obsolete = true
				result.obsoleteFiles[name] = true
			}
		}
		result.spread(t.first, t.last, func(to *slab, share float64) {
			to.total += int64(share * float64(t.stored()))
			to.unused += int64(share * float64(t.unusedBytes))
			to.obsolete = to.obsolete || obsolete
		})
		for _, group := range s.located[t.number] {
			result.spread(group.first, group.last, func(to *slab, share float64) {
				if to.estimated {
					to.deleted += int64(share * group.hiddenIn(&to.liveSizes))
				}
			})
		}
	}
	return result, nil
}

// locate finds the tombstones of new tables, and forgets those of the tables that are gone.
func (s *surveyor) locate(tables []tableSummary) {
	located := map[uint64][]tombstones{}
	for i := range tables {
		t := &tables[i]
		if known, ok := s.located[t.number]; ok {
			located[t.number] = known
		} else if t.hasTombstones {
			located[t.number] = locateTombstones(s.e, t)
		}
	}
	s.located = located
}

// divide creates the slabs. The tables are sorted from the last level to the first.
func (s *survey) divide(tables []tableSummary) {
	for i := range tables {
		t := &tables[i]
		next := s.countUpTo(t.last)
		if next == 0 || !s.slabs[next-1].liesBeneath(t) {
			s.slabs = slices.Insert(s.slabs, next, slab{tableSummary: t, reach: t.last})
		}
	}
}

// countUpTo returns the number of slabs that begin at or before a key.
func (s *survey) countUpTo(key []byte) int {
	return sort.Search(len(s.slabs), func(i int) bool { return cockroachkvs.Compare(s.slabs[i].first, key) > 0 })
}

// between returns the slabs that hold the keys from first to last. There is at least one.
func (s *survey) between(first, last []byte) []slab {
	from := max(s.countUpTo(first)-1, 0)
	to := max(s.countUpTo(last), from+1)
	return s.slabs[from:to]
}

// spread calls add for the slabs of some keys. Their shares follow the sizes of their lowest tables, and add up to 1.
func (s *survey) spread(first, last []byte, add func(to *slab, share float64)) {
	slabs := s.between(first, last)
	if cockroachkvs.Compare(first, slabs[0].reach) > 0 {
		slabs[0].reach = first
	}
	weight := func(i int) float64 { return float64(max(slabs[i].stored(), 1)) }
	var total float64
	for i := range slabs {
		total += weight(i)
	}
	for i := range slabs {
		add(&slabs[i], weight(i)/total)
	}
}

// sum adds up the slabs that match.
func (s *survey) sum(match func(*slab) bool) (live, garbage int64) {
	for i := range s.slabs {
		if match(&s.slabs[i]) {
			live += s.slabs[i].live()
			garbage += s.slabs[i].garbage()
		}
	}
	return live, garbage
}
