package storage

import "io"

// liveSizes are the sizes of a live table.
type liveSizes struct {
	fileBytes  int64 // on the disk
	valueBytes int64 // of its separated values, on the disk
	rawBytes   int64 // of its keys and all values, before compression
	records    int64
}

func (s *liveSizes) stored() int64 { return s.fileBytes + s.valueBytes }

// tableSummary describes a live table. Unlike in Pebble's own estimates, each byte of a file counts for only one table.
type tableSummary struct {
	liveSizes
	number      uint64
	level       int
	first, last []byte   // engine keys
	files       []string // its own, and then the blob files that it refers to
	excised     bool     // it is only a piece of its file
	// unusedBytes is its share of the bytes in those files that no table needs.
	unusedBytes int64

	// estimated is false until Pebble has loaded the statistics of a new table. The fields below, rawBytes and records
	// depend on those.
	estimated     bool
	hasTombstones bool
	keyBytes      int64 // before compression
	deletions     int64 // the records that are Pebble's tombstones
	// These are Pebble's estimates of what the point and the range tombstones delete.
	pointEstimate, rangeEstimate float64
}

// sharedFile is a blob file, or a table's file of which excisions may have left several pieces.
type sharedFile struct {
	name   string
	bytes  float64 // on the disk
	total  float64 // its content, in the unit in which tables refer to it
	needed float64 // what all tables together refer to; the references of excised tables can exceed total
}

// use gives a table its share of the file. It returns the bytes that the table needs.
func (t *tableSummary) use(f *sharedFile, reference uint64) int64 {
	needed := f.bytes * float64(reference) / max(f.total, f.needed, 1)
	share := f.bytes * float64(reference) / max(f.needed, 1)
	t.files = append(t.files, f.name)
	t.unusedBytes += int64(share - needed)
	return int64(needed)
}

// summarizeTables returns the live tables, from the last level to the first. Their files stay until pin is closed.
func summarizeTables(e *Engine) (tables []tableSummary, pin io.Closer, err error) {
	version, pin, err := pinVersion(e, dbOf(e).DebugCurrentVersion)
	if err != nil {
		return nil, nil, e.wrap(err)
	}

	files := map[uint64]*sharedFile{} // tables and blob files are numbered together
	for m := range version.BlobFiles.All() {
		name := blobName(uint64(m.Physical.FileNum))
		files[uint64(m.FileID)] = &sharedFile{name: name, bytes: float64(m.Physical.Size), total: float64(m.Physical.ValueSize)}
	}
	for level := range version.Levels {
		for m := range version.Levels[level].All() {
			number := uint64(m.TableBacking.DiskFileNum)
			if files[number] == nil {
				size := float64(m.TableBacking.Size)
				files[number] = &sharedFile{name: tableName(number), bytes: size, total: size}
			}
			files[number].needed += float64(m.Size)
			for _, ref := range m.BlobReferences {
				files[uint64(ref.FileID)].needed += float64(ref.ValueSize)
			}
		}
	}

	for level := len(version.Levels) - 1; level >= 0; level-- {
		for m := range version.Levels[level].All() {
			t := tableSummary{
				number: uint64(m.TableNum), level: level, first: m.Smallest().UserKey, last: m.Largest().UserKey,
				excised: m.Virtual, estimated: m.StatsValid(),
			}
			t.fileBytes = t.use(files[uint64(m.TableBacking.DiskFileNum)], m.Size)
			for _, ref := range m.BlobReferences {
				t.valueBytes += t.use(files[uint64(ref.FileID)], ref.ValueSize)
			}
			if t.estimated {
				t.rawBytes = int64(m.Stats.RawKeySize + m.Stats.RawValueSize)
				t.records = int64(m.Stats.NumEntries)
				t.keyBytes = int64(m.Stats.RawKeySize)
				t.deletions = int64(m.Stats.NumDeletions)
				t.hasTombstones = m.Stats.NumDeletions > 0
				t.pointEstimate = float64(m.Stats.PointDeletionsBytesEstimate)
				t.rangeEstimate = float64(m.Stats.RangeDeletionsBytesEstimate)
			}
			tables = append(tables, t)
		}
	}
	return tables, pin, nil
}
