package storage

import (
	"bytes"
	"errors"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The tables of one ingest must not overlap, and their range tombstones count. So each table of state by user key has one
// kind, and deletes the old state between its own bounds. The rest of the cleared span is known only at the end, and gets
// tables of its own:
//
//	            cleared.Start   span.Start                   span.End   cleared.End
//	one kind:   ├─ deleteKeyed ─┼── table ──┼── table ── … ──┼─ deleteKeyed ─┤

// keyedTables tracks an import's tables of state by user key.
type keyedTables struct {
	received [KeyedKindMax + 1]bool
	kind     byte     // of the open table; 0 if that has the range's data
	from     []byte   // the lower bound of the open table
	starts   [][]byte // the lower bounds of all tables
}

// setInTable writes the next record.
func (i *Import) setInTable(k, value []byte) (err error) {
	var kind byte
	if k[0] == classKeyed {
		kind = k[1]
	}
	switch {
	case kind != i.keyed.kind:
		err = i.endKind()
		i.keyed.kind, i.keyed.from, i.keyed.received[kind] = kind, appendKeyedBound(nil, kind, i.span.Start), true
	case i.w != nil && estimatedSize(i.w) > i.e.ingestTableBytes() && !samePrefix(i.last, k):
		err = i.endTable(bytes.Clone(k))
	}
	if err == nil && i.w == nil {
		i.w, err = i.newTable()
	}
	if err != nil {
		return err
	}
	i.last = append(i.last[:0], k...)
	return i.e.wrap(i.w.Set(k, value))
}

// endKind completes the last table of the range's data, or of one kind of state.
func (i *Import) endKind() error { return i.endTable(appendKeyedBound(nil, i.keyed.kind, i.span.End)) }

// endTable completes the open table, whose keys are below end.
func (i *Import) endTable(end []byte) (err error) {
	if i.w != nil && i.keyed.kind != 0 {
		err = i.e.wrap(i.w.DeleteRange(i.keyed.from, end))
		i.keyed.starts, i.keyed.from = append(i.keyed.starts, i.keyed.from), end
	}
	return errors.Join(err, i.closeTable())
}

// deleteKeyed deletes the old state by user key that the received tables do not cover.
func (i *Import) deleteKeyed(cleared ids.Span) (err error) {
	remove := func(kind byte, start, end []byte) {
		if err != nil || bytes.Equal(start, end) {
			return
		}
		if i.w == nil {
			if i.w, err = i.newTable(); err != nil {
				return
			}
			i.keyed.starts = append(i.keyed.starts, appendKeyedBound(nil, kind, start))
		}
		err = i.e.wrap(i.w.DeleteRange(appendKeyedBound(nil, kind, start), appendKeyedBound(nil, kind, end)))
	}
	for kind := byte(1); kind <= KeyedKindMax; kind++ {
		if !i.keyed.received[kind] {
			remove(kind, cleared.Start, cleared.End)
			continue
		}
		remove(kind, cleared.Start, i.span.Start)
		err = errors.Join(err, i.closeTable())
		remove(kind, i.span.End, cleared.End)
	}
	return errors.Join(err, i.closeTable())
}
