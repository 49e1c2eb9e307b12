package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"go.uber.org/zap"
)

// With value separation, a flush writes large values to blob files, and tables only refer to them. So
// compactions do not copy them, counts do not load them, and a point read loads only the version it returns.
//
// A blob file stays until no table refers to it. The engine frees the unused part of one by compacting those
// tables into new tables and blob files. It does not use Pebble's rewriting of blob files, which in v2.1
// panics on a corrupt block, and repeats forever on a file whose table was excised.
const (
	// blobValueBytes is the size from which a record is separated. Smaller ones share a block with
	// several others, which a list would load again for each of them.
	blobValueBytes = 4 << 10
	// blobDepthMax is how many overlapping blob files a table may refer to before a compaction copies their
	// values. Every flush adds one, so with a small limit they are copied as often as without separation.
	blobDepthMax = 20
	// blobGarbagePercent is the part of all blob files that may be unused. If updates are spread evenly, freeing it
	// copies all live values: one and a half bytes for each byte freed, and three at 25%.
	blobGarbagePercent = 40
	// rewriteGapBytes is how much data may lie between two ranges that are rewritten as one.
	rewriteGapBytes = 16 << 20
	// reclaimBytes is about how many bytes of values one round of reclaiming copies.
	reclaimBytes = 256 << 20
	// reclaimDelay lets a run of compactions finish before their garbage is measured.
	reclaimDelay = time.Second
	// reclaimTimeout limits a round in the background. Pebble runs it only when no other compaction is due, and
	// meanwhile those copy their values too. Under heavy writes they could fall behind, and starve it forever.
	reclaimTimeout = time.Minute
)

// SeparateValues makes the engine store large values in blob files from now on, also after a restart.
// Existing values move there when their tables are compacted. It raises the format version, so earlier
// releases refuse the directory.
func (e *Engine) SeparateValues() error { return e.Format.raise(formatBlobs) }

// separationPolicy is called by Pebble for each flush and compaction.
func (e *Engine) separationPolicy() pebble.ValueSeparationPolicy {
	p := pebble.ValueSeparationPolicy{
		Enabled: e.Format.has(formatBlobs), MinimumSize: blobValueBytes, MaxBlobReferenceDepth: blobDepthMax,
		TargetGarbageRatio: 1, // Pebble never rewrites a blob file
	}
	switch {
	case e.Damage.pendingBlobs():
		p.MaxBlobReferenceDepth = math.MaxInt // a compaction that copies no values cannot fail on them
	case e.reclaims.Load() > 0:
		p.MaxBlobReferenceDepth = 0 // every compaction copies its values
	}
	return p
}

// Pebble keeps three bits with each value that is not next to its key. They are 0 for tombstones, and in the
// tables of earlier releases.
const (
	attributeLive pebble.ShortAttribute = 1 + iota
	attributeLeased
	// attributeFirst is added to those for version 1 of a key. Release 0.5.0 takes the sum for a live record that may have a lease.
	attributeFirst pebble.ShortAttribute = 4
)

// firstHeader is the record of a key's first version without a lease or a value.
var firstHeader = appendVersionHeader(nil, &Version{Version: 1}, nil)

func recordAttribute(key []byte, _ int, record []byte) (pebble.ShortAttribute, error) {
	if len(key) == 0 || key[0] != classUser || len(record) == 0 || isTombstone(record) {
		return 0, nil
	}
	a := attributeLive
	if record[0]&flagLease != 0 {
		a = attributeLeased
	}
	if bytes.HasPrefix(record[1:], firstHeader[1:]) {
		a |= attributeFirst
	}
	return a, nil
}

// attributeAt returns the attribute of the iterator's record, without loading it. 0: unknown.
func attributeAt(it iterator) pebble.ShortAttribute {
	value := it.LazyValue()
	a, _ := value.TryGetShortAttribute()
	return a
}

// attributeSuffices reports whether the attribute of the iterator's record has all that a read needs.
func attributeSuffices(it iterator, n need) bool {
	switch n {
	case needKeys:
		return attributeAt(it) != 0
	case needRevisions: // a lease's ID is only in the record
		return attributeAt(it) == attributeLive|attributeFirst
	}
	return false
}

// recordFor returns the iterator's record, or a substitute that is equivalent for a read and need not be loaded.
func (v *View) recordFor(it iterator, n need) ([]byte, error) {
	if attributeSuffices(it, n) {
		return firstHeader, nil
	}
	return v.record(it)
}

// record loads the iterator's value. Pebble reports a corrupt block of a table to the engine, but not one of
// a blob file.
func (v *View) record(it iterator) ([]byte, error) {
	record, err := it.ValueAndErr()
	if err != nil && pebble.IsCorruptionError(err) {
		v.e.Damage.met(err)
	}
	return record, err
}

// blobFile is a live blob file.
type blobFile struct {
	name         string
	size         int64
	values, used uint64            // bytes before compression
	tables       []pebble.KeyRange // of the tables that refer to it
}

func (f *blobFile) garbage() uint64 { return f.values - min(f.used, f.values) }

// pinVersion returns the result of DB.DebugCurrentVersion, the only interface that lists blob files. Its type is
// internal to Pebble. The files stay until pin is closed.
func pinVersion[V comparable](e *Engine, current func() V) (version V, pin io.Closer, err error) {
	for {
		version = current()
		if pin, err = dbOf(e).NewIter(nil); err != nil || version == current() {
			return version, pin, err
		}
		_ = pin.Close() // it has read nothing
	}
}

// blobFiles lists the live blob files.
func (e *Engine) blobFiles() (files []*blobFile, err error) {
	version, pin, err := pinVersion(e, dbOf(e).DebugCurrentVersion)
	if err != nil {
		return nil, err
	}
	byID := map[uint64]*blobFile{}
	for m := range version.BlobFiles.All() {
		f := &blobFile{name: blobName(uint64(m.Physical.FileNum)), size: int64(m.Physical.Size), values: m.Physical.ValueSize}
		byID[uint64(m.FileID)], files = f, append(files, f)
	}
	for i := range version.Levels {
		for t := range version.Levels[i].All() {
			for _, ref := range t.BlobReferences {
				f := byID[uint64(ref.FileID)]
				f.used += ref.ValueSize
				f.tables = append(f.tables, wholePrefixes(t.Smallest().UserKey, t.Largest().UserKey))
			}
		}
	}
	return files, pin.Close()
}

// wholePrefixes returns the least range of bare prefixes that contains two engine keys.
func wholePrefixes(first, last []byte) pebble.KeyRange {
	c := &cockroachkvs.Comparer
	return pebble.KeyRange{Start: bytes.Clone(c.Split.Prefix(first)), End: c.ImmediateSuccessor(nil, c.Split.Prefix(last))}
}

// checkBlobFiles does for blob files what Pebble does for tables at startup, and records their checksums.
func (e *Engine) checkBlobFiles() error {
	files, err := e.blobFiles()
	if err != nil {
		return err
	}
	for _, f := range files {
		path := e.fs.PathJoin(e.dir, f.name)
		switch info, err := e.fs.Stat(path); {
		case errors.Is(err, fs.ErrNotExist):
			return e.corrupt("%s is missing", f.name)
		case err != nil:
			return err
		case info.Size() != f.size:
			return e.corrupt("%s has %d bytes, expected %d", f.name, info.Size(), f.size)
		}
		e.disk.sums.addTable(e.fs, path)
	}
	return nil
}

// blobGarbage returns how many bytes of the blob files are unused, and their total size.
func blobGarbage(m *pebble.Metrics) (garbage, total int64) {
	b := &m.BlobFiles
	if b.ValueSize <= b.ReferencedValueSize {
		return 0, int64(b.LiveSize)
	}
	return int64(float64(b.LiveSize) * float64(b.ValueSize-b.ReferencedValueSize) / float64(b.ValueSize)), int64(b.LiveSize)
}

// limitBlobGarbage runs after compactions. Those that it causes make it run again, until little is unused.
func (e *Engine) limitBlobGarbage(ctx context.Context) {
	if !pause(ctx, reclaimDelay) || e.Damage.pendingBlobs() {
		return
	}
	garbage, total := blobGarbage(e.db.Metrics())
	if garbage <= max(total*blobGarbagePercent/100, int64(optionsOf(e).MemTableSize)/4) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, reclaimTimeout)
	defer cancel()
	if _, err := e.reclaimBlobs(ctx); err != nil && ctx.Err() == nil {
		e.rare.Warn("failed to free the unused space in blob files; retrying after the next compaction", zap.Error(err))
	}
}

// reclaimAllBlobs frees all unused space in blob files.
func (e *Engine) reclaimAllBlobs(ctx context.Context) (err error) {
	// Concurrent writes make new garbage, so the rounds are limited by the files that there are now.
	for left, n := int(e.db.Metrics().BlobFiles.LiveCount), 1; err == nil && n > 0 && left > 0; left -= n {
		n, err = e.reclaimBlobs(ctx)
	}
	return err
}

// reclaimBlobs replaces the blob files with the greatest share of garbage. It returns how many.
func (e *Engine) reclaimBlobs(ctx context.Context) (n int, err error) {
	files, err := e.blobFiles()
	if err != nil {
		return 0, e.wrap(err)
	}
	files = slices.DeleteFunc(files, func(f *blobFile) bool { return f.garbage() == 0 })
	slices.SortFunc(files, func(a, b *blobFile) int {
		return cmp.Compare(float64(a.used)/float64(a.values), float64(b.used)/float64(b.values))
	})
	var tables []pebble.KeyRange
	for copied := uint64(0); n < len(files) && copied < reclaimBytes; n++ {
		share := float64(files[n].garbage()) / float64(files[n].values)
		if n > 0 && share < float64(files[0].garbage())/float64(files[0].values)/2 {
			break // not worth it, unless the next round finds otherwise
		}
		tables, copied = append(tables, files[n].tables...), copied+files[n].values
	}
	return n, e.rewrite(ctx, e.coalesce(disjoint(tables)))
}

// disjoint sorts ranges and joins those that overlap.
func disjoint(ranges []pebble.KeyRange) (out []pebble.KeyRange) {
	compare := cockroachkvs.Comparer.Compare
	slices.SortFunc(ranges, func(a, b pebble.KeyRange) int { return compare(a.Start, b.Start) })
	for _, r := range ranges {
		if last := len(out) - 1; last < 0 || compare(r.Start, out[last].End) >= 0 {
			out = append(out, r)
		} else if compare(r.End, out[last].End) > 0 {
			out[last].End = r.End
		}
	}
	return out
}

// coalesce joins sorted ranges with little data between them, up to reclaimBytes each. Rewriting a range first
// flushes the memtable, and the new table drags the neighboring ranges into the compaction. So under load,
// rewriting neighbors one by one would copy each of them many times.
func (e *Engine) coalesce(ranges []pebble.KeyRange) (out []pebble.KeyRange) {
	within := func(start, end []byte, limit uint64) bool {
		size, err := e.db.EstimateDiskUsage(start, end)
		return err == nil && size <= limit
	}
	for _, r := range ranges {
		last := len(out) - 1
		if last >= 0 && within(out[last].End, r.Start, rewriteGapBytes) && within(out[last].Start, r.Start, reclaimBytes) {
			out[last].End = r.End
		} else {
			out = append(out, r)
		}
	}
	return out
}

// rewrite compacts the tables in some ranges, and copies their values to new blob files.
func (e *Engine) rewrite(ctx context.Context, ranges []pebble.KeyRange) error {
	e.reclaims.Add(1)
	defer e.reclaims.Add(-1)
	// Pebble compacts a table of the last level only if something above overlaps it. The deletion of range
	// keys does, and changes nothing, because the engine has none.
	b := e.NewBatch()
	defer b.Close()
	for _, r := range ranges {
		b.fail(batchOf(b).RangeKeyDelete(r.Start, r.End, nil))
	}
	if err := b.Commit(false); err != nil {
		return err
	}
	return e.compactRanges(ctx, ranges)
}
