// Package prefetch reads the keys of a request off the Raft worker while the disk is cold, and carries their versions
// to its evaluation.
//
//	Table.Fetch ──► the node's pool reads the keys ──► Reader serves them to evaluation ──► Set.Release
//	     └────────────── Table.Wrote and Table.Deleted record what is applied meanwhile ───────────┘
//
// A Set is registered before its reads begin, so each write is either in what they find or recorded afterwards. A
// recorded write replaces the version that was read. Nothing is read again, so a hot key cannot starve a request.
//
// This relies on every write to the range passing through the Table. It therefore lives as long as a loaded pipeline,
// which ends with its term, and at a split or merge. A leader installs no snapshots.
package prefetch

import (
	"bytes"
	"iter"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/internal/flow/diskread"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// Disk is an engine's cache signal and its diskread.Pool. Tests replace it to schedule the reads.
type Disk interface {
	Cold() bool
	Overloaded(diskread.Flow) bool
	Go(f diskread.Flow, n int, read func(i int), done func()) bool
}

// DiskOf returns the Disk of an engine.
func DiskOf(e *storage.Engine) Disk { return engineDisk{e} }

type engineDisk struct{ e *storage.Engine }

func (d engineDisk) Cold() bool                      { return d.e.IO.Cold() }
func (d engineDisk) Overloaded(f diskread.Flow) bool { return d.e.Reads.Overloaded(f) }

func (d engineDisk) Go(f diskread.Flow, n int, read func(int), done func()) bool {
	return d.e.Reads.Go(f, n, read, done)
}

// Table keeps the Sets of one leader up to date. It belongs to the worker.
type Table struct {
	Engine *storage.Engine
	Disk   Disk
	Memory *budget.Broker // nil: no limit
	Range  ids.RangeID

	keys     map[string]*tracked
	scanning []*Set // those that have scans
}

// tracked is shared by all reads of a key, so that a write costs the same however many requests wait for it.
type tracked struct {
	reads   int
	written *storage.Version // the last applied write; nil: none since the first of the reads began
}

func (t *Table) flow(s *Set) diskread.Flow {
	if len(s.scans) > 0 {
		return diskread.Flow{Range: t.Range, Class: diskread.Scans}
	}
	return diskread.Flow{Range: t.Range, Class: diskread.Writes}
}

// Overloaded reports whether the range should reject a request instead of fetching its set.
func (t *Table) Overloaded(s *Set) bool { return t.Disk.Overloaded(t.flow(s)) }

// Fetch starts the reads of a set, and skips the remaining ones once gone returns true. Both functions are called on
// any goroutine. The set may be evaluated after done, and must be released in any case.
func (t *Table) Fetch(s *Set, gone func() bool, done func()) {
	s.table = t
	if t.keys == nil {
		t.keys = map[string]*tracked{}
	}
	for i := range s.points {
		p := &s.points[i]
		if p.tracked = t.keys[string(p.key)]; p.tracked == nil {
			p.tracked = &tracked{}
			t.keys[string(p.key)] = p.tracked
		}
		p.tracked.reads++
	}
	if len(s.scans) > 0 {
		t.scanning = append(t.scanning, s)
	}
	read := func(i int) {
		if !gone() {
			s.read(i)
		}
	}
	if !t.Disk.Go(t.flow(s), len(s.points)+len(s.scans), read, done) {
		done()
	}
}

// Wrote records an applied write.
func (t *Table) Wrote(key []byte, v *storage.Version) {
	if k := t.keys[string(key)]; k != nil {
		t.setWritten(k, clone(v, needValues))
	}
	if len(t.scanning) == 0 {
		return
	}
	for sc := range t.scansIn(ids.Span{Start: key, End: ids.Next(key)}) {
		if v.Mod > sc.at || sc.laterErr != nil {
			continue
		}
		own := clone(v, sc.need)
		keys, size := 1, len(key)+len(own.Value)
		if old := sc.later[string(key)]; old != nil {
			keys, size = 0, len(own.Value)-len(old.Value)
		}
		if sc.laterErr = sc.reserve(keys, size); sc.laterErr == nil {
			sc.later[string(key)] = own
			sc.merged = nil
		}
	}
}

// scansIn yields the scans that overlap a span.
func (t *Table) scansIn(span ids.Span) iter.Seq[*scan] {
	return func(yield func(*scan) bool) {
		for _, s := range t.scanning {
			for i := range s.scansByKey.Overlapping(span) {
				if !yield(s.scans[i]) {
					return
				}
			}
		}
	}
}

// Deleted records the applied deletion of all keys in a span.
func (t *Table) Deleted(span ids.Span, at ids.Revision) {
	for key, k := range t.keys {
		if span.Contains([]byte(key)) {
			t.setWritten(k, &storage.Version{Mod: at, Tombstone: true})
		}
	}
	for sc := range t.scansIn(span) {
		if at <= sc.at {
			maps.DeleteFunc(sc.later, func(key string, _ *storage.Version) bool { return span.Contains([]byte(key)) })
			sc.deleted = append(sc.deleted, span)
			sc.merged = nil
		}
	}
}

func (t *Table) setWritten(k *tracked, v *storage.Version) {
	if k.written != nil {
		t.Memory.Count(budget.Writes, -int64(len(k.written.Value)))
	}
	if k.written = v; v != nil {
		t.Memory.Count(budget.Writes, int64(len(v.Value)))
	}
}

func (t *Table) forget(s *Set) {
	for i := range s.points {
		p := &s.points[i]
		if p.tracked.reads--; p.tracked.reads == 0 {
			t.setWritten(p.tracked, nil)
			delete(t.keys, string(p.key))
		}
	}
	if len(t.keys) == 0 {
		t.keys = nil // maps never shrink by themselves
	}
	if len(s.scans) > 0 {
		t.scanning = slices.DeleteFunc(t.scanning, func(other *Set) bool { return other == s })
	}
}

// clone copies as much of a version as is needed.
func clone(v *storage.Version, n need) *storage.Version {
	own := *v
	if own.Value = nil; n == needValues {
		own.Value = bytes.Clone(v.Value)
	}
	return &own
}
