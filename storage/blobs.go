package storage

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/pontoon-kv/pontoon/internal/threshold"
)

// With value separation, a flush writes large values to blob files, and tables only refer to them. So
// compactions do not copy them, counts do not load them, and a point read loads only the version it returns.
//
// A blob file stays until no table refers to it. The reclaimer frees the unused part of one by compacting those
// tables into new tables and blob files. It does not use Pebble's rewriting of blob files, which in v2.1
// panics on a corrupt block, and repeats forever on a file whose table was excised.
const (
	// blobValueBytes is the size from which a record is separated until Format.SeparateSmallValues is called.
	blobValueBytes = 4 << 10
	// blobDepthMax is how many overlapping blob files a table may refer to before a compaction copies their
	// values. Every flush adds one, so with a small limit they are copied as often as without separation. With a large one,
	// lists are slow, because an iterator keeps only five blob files open.
	blobDepthMax = 20
)

// smallBlobValueBytes is the size from which a record is separated afterwards. In TestAgedStore, separation saves a third to
// half of the written bytes at any size. But references cost CPU time too: a put breaks even between 300 and 600 bytes.
var smallBlobValueBytes = threshold.New("storage.smallBlobValueBytes", 512, 16)

// SeparateValues makes the engine store large values in blob files from now on, also after a restart.
// Existing values move there when their tables are rewritten. It raises the format version, so earlier
// releases refuse the directory.
func (e *Engine) SeparateValues() error { return e.Format.raise(formatBlobs) }

// separationPolicy is called by Pebble for each flush and compaction.
func (e *Engine) separationPolicy() pebble.ValueSeparationPolicy {
	p := pebble.ValueSeparationPolicy{
		Enabled: e.Format.has(formatBlobs), MinimumSize: blobValueBytes,
		MaxBlobReferenceDepth: e.reclaimer.rewriter.nextDepthLimit(),
		TargetGarbageRatio:    1, // Pebble never rewrites a blob file
	}
	if e.Format.smallBlobs.Load() {
		p.MinimumSize = smallBlobValueBytes.Get()
	}
	if e.Damage.pendingBlobs() {
		p.MaxBlobReferenceDepth = neverCopy // a compaction that copies no values cannot fail on them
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

// isSeparated reports whether the iterator's record is in a blob file.
func isSeparated(it iterator) bool {
	fetcher := it.LazyValue().Fetcher
	return fetcher != nil && fetcher.BlobFileID != 0
}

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

// wholePrefixes returns the least range of bare prefixes that contains two engine keys.
func wholePrefixes(first, last []byte) pebble.KeyRange {
	c := &cockroachkvs.Comparer
	return pebble.KeyRange{Start: bytes.Clone(c.Split.Prefix(first)), End: c.ImmediateSuccessor(nil, c.Split.Prefix(last))}
}

// checkBlobFiles does for blob files what Pebble does for tables at startup, and records their checksums.
func (e *Engine) checkBlobFiles() error {
	version, pin, err := pinVersion(e, dbOf(e).DebugCurrentVersion)
	if err != nil {
		return err
	}
	defer pin.Close()
	for m := range version.BlobFiles.All() {
		name, size := blobName(uint64(m.Physical.FileNum)), int64(m.Physical.Size)
		path := e.fs.PathJoin(e.dir, name)
		switch info, err := e.fs.Stat(path); {
		case errors.Is(err, fs.ErrNotExist):
			return e.corrupt("%s is missing", name)
		case err != nil:
			return err
		case info.Size() != size:
			return e.corrupt("%s has %d bytes, expected %d", name, info.Size(), size)
		}
		e.disk.sums.addTable(e.fs, path)
	}
	return nil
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
