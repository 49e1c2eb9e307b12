package storage

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Size returns the size of the replicated data, and how much of it Compact would leave. Both are estimates, and the
// second follows deletions only with the reclaimer's next survey.
// As in etcd, logs do not count: neither the engine's own nor those of the Raft groups.
func (e *Engine) Size() (total, inUse int64) {
	total = e.DataBytes()
	return total, max(total-e.reclaimer.garbageBytes.Load(), 0)
}

// DataBytes returns the size of the replicated data. What no table has yet is half of the engine's log: it
// was written there as an entry of a Raft log, and again when that was applied.
func (e *Engine) DataBytes() int64 {
	m := e.db.Metrics()
	// The local keys have no separated values, so this estimate is not inflated (see SpanBytes).
	local, err := e.db.EstimateDiskUsage(localKeys.Start, localKeys.End)
	if err != nil {
		return 0
	}
	tables := max(m.Total().TablesSize-int64(local), 0)
	return tables + int64(m.BlobFiles.LiveSize) + int64(m.WAL.Size)/2
}

// SpanBytes estimates the size on the disk of a span's versions and system keys. Data in memtables does not
// count.
func (e *Engine) SpanBytes(span ids.Span) (uint64, error) {
	if span.Empty() {
		return 0, nil
	}
	keys := pebble.KeyRange{Start: appendPrefix(nil, span.Start), End: appendPrefix(nil, span.End)}
	excised, err := e.hasExcisedValues(keys)
	if err != nil {
		return 0, e.wrap(err)
	}
	if excised {
		return e.excisedSpanBytes(keys)
	}
	total, err := e.db.EstimateDiskUsage(keys.Start, keys.End)
	return total, e.wrap(err)
}

// hasExcisedValues reports whether some keys overlap a piece of an excised table with separated values. Pebble's estimate
// gives each such piece all values of the original table.
func (e *Engine) hasExcisedValues(keys pebble.KeyRange) (bool, error) {
	version, pin, err := pinVersion(e, dbOf(e).DebugCurrentVersion)
	if err != nil {
		return false, err
	}
	defer pin.Close()
	for level := range version.Levels {
		for m := range version.Overlaps(level, keys.UserKeyBounds()).All() {
			if m.Virtual && len(m.BlobReferences) > 0 {
				return true, nil
			}
		}
	}
	return false, nil
}

// excisedSpanBytes counts each separated value once. It is slower than Pebble's estimate, because it visits all tables.
func (e *Engine) excisedSpanBytes(keys pebble.KeyRange) (total uint64, _ error) {
	tables, pin, err := summarizeTables(e)
	if err != nil {
		return 0, err
	}
	defer pin.Close()
	stored := map[uint64]int64{}
	for i := range tables {
		stored[tables[i].number] = tables[i].stored()
	}
	levels, err := e.db.SSTables(pebble.WithKeyRangeFilter(keys.Start, keys.End), pebble.WithApproximateSpanBytes())
	for _, level := range levels {
		for i := range level {
			t := &level[i]
			bytes, known := stored[uint64(t.FileNum)]
			if !known { // a compaction has written it just now
				bytes = int64(t.Size) + referencedBytes(&t.TableInfo)
			}
			share := min(float64(t.ApproximateSpanBytes)/float64(max(t.Size, 1)), 1)
			total += uint64(share * float64(bytes))
		}
	}
	return total, e.wrap(err)
}

// tablesByClass ends a table where Raft logs begin or end. Otherwise a table with a few large values would
// have a block with some of each, and the size of the data could not be told from that of the logs. Only
// the keys before them have separated values, since log entries and locks are deleted soon.
func tablesByClass(start []byte) (policy pebble.SpanPolicy, end []byte, err error) {
	if len(start) > 0 && start[0] >= classNode {
		policy.ValueStoragePolicy = pebble.ValueStorageLowReadLatency
	}
	for _, class := range []byte{classNode, classKeyed} {
		if len(start) == 0 || start[0] < class {
			return policy, []byte{class, 0}, nil
		}
	}
	return policy, nil, nil
}

// KeySizes calls fn for every key of a span of user keys, in order, until fn returns false. bytes is the size
// of all versions of the key before compression. The key is valid only during the call.
func (v *View) KeySizes(span ids.Span, fn func(key []byte, bytes int) (more bool)) error {
	return v.VersionSizes(span, func(key []byte, all, _ int) bool { return fn(key, all) })
}

// VersionSizes is KeySizes, and also reports the size of each key's newest version, which may be a tombstone.
// Compaction can remove the others.
func (v *View) VersionSizes(span ids.Span, fn func(key []byte, all, newest int) (more bool)) error {
	span = span.Intersect(ids.UserSpace)
	if span.Empty() {
		return nil
	}
	c, err := v.over(span)
	if err != nil {
		return err
	}
	c.busy = true
	defer func() { c.busy = false }()
	var last []byte
	size, newest := 0, 0
	for ok := c.it.First(); ok; ok = c.it.Next() {
		key, _, valid := splitVersionKey(c.it.Key())
		if !valid {
			return v.e.corrupt("bad version key %x", c.it.Key())
		}
		if last != nil && string(last) != string(key) {
			if !fn(last, size, newest) {
				return nil
			}
			size = 0
		}
		last = append(last[:0], key...)
		value := c.it.LazyValue()
		n := len(c.it.Key()) + value.Len()
		if size == 0 { // versions come from new to old
			newest = n
		}
		size += n
	}
	if err = v.e.wrap(c.it.Error()); err == nil && last != nil {
		fn(last, size, newest)
	}
	return err
}
