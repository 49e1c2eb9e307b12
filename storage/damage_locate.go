package storage

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/bits"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Pebble says only which file is corrupt, and a file can hold keys of hundreds of ranges. The functions here read files
// directly, past the block cache, to find the keys that depend on the corrupt blocks.

var errBadBlock = errors.New("checksum mismatch")

func isBadBlock(err error) bool {
	return errors.Is(err, errBadBlock) || pebble.IsCorruptionError(err)
}

func overlaps(a pebble.KeyRange) func(pebble.KeyRange) bool {
	return func(b pebble.KeyRange) bool { return a.OverlapsKeyRange(cockroachkvs.Compare, b) }
}

// locateDamage returns the live keys that depend on the corrupt blocks of a file. There may be none, because an open
// view can still read keys that were excised.
func locateDamage(e *Engine, name string) (damaged []pebble.KeyRange, err error) {
	live := false
	err = eachTable(e, func(t *liveTable) error {
		if !t.uses(name) {
			return nil
		}
		live = true
		keys, err := t.unreadable(name)
		if keys.Valid() && overlaps(keys)(t.keys) {
			damaged = append(damaged, pebble.KeyRange{
				Start: slices.MaxFunc([][]byte{keys.Start, t.keys.Start}, cockroachkvs.Compare),
				End:   slices.MinFunc([][]byte{keys.End, t.keys.End}, cockroachkvs.Compare),
			})
		}
		return err
	})
	if err == nil && live && len(damaged) == 0 {
		if err = checkBlocks(e.fs, e.fs.PathJoin(e.dir, name)); err == nil {
			err = errors.New("a read found corruption, although the checksums match now")
		} else if isBadBlock(err) || errors.Is(err, fs.ErrNotExist) { // a compaction may have deleted it by now
			err = nil
		}
	}
	if err != nil && !isIOError(err) {
		err = e.corrupt("%s: %w", name, err)
	}
	return disjoint(damaged), err
}

// liveTable is a table of the engine. After an excision, it is only a part of its file.
type liveTable struct {
	e     *Engine
	name  string
	keys  pebble.KeyRange
	blobs map[string]uint64 // the IDs of the blob files that it refers to, by name
	// values returns what an iterator needs to load values from one of those.
	values func(blob.ValueReader) (*blob.ValueFetcher, sstable.TableBlobContext)
}

func (t *liveTable) uses(name string) bool { return t.name == name || t.blobs[name] != 0 }

// eachTable calls f for all tables, until it fails. No file is deleted meanwhile.
func eachTable(e *Engine, f func(*liveTable) error) error {
	version, pin, err := pinVersion(e, dbOf(e).DebugCurrentVersion)
	if err != nil {
		return err
	}
	defer pin.Close()
	for level := range version.Levels {
		for m := range version.Levels[level].All() {
			num := m.TableBacking.DiskFileNum
			t := &liveTable{
				e: e, name: tableName(uint64(num)), blobs: map[string]uint64{},
				keys: wholePrefixes(m.Smallest().UserKey, m.Largest().UserKey),
			}
			t.values = func(r blob.ValueReader) (*blob.ValueFetcher, sstable.TableBlobContext) {
				return sstable.LoadValBlobContext(&version.BlobFiles, provide(r, num), &m.BlobReferences)
			}
			for _, ref := range m.BlobReferences {
				file, _ := version.BlobFiles.Lookup(ref.FileID)
				t.blobs[blobName(uint64(file))] = uint64(ref.FileID)
			}
			if err := f(t); err != nil {
				return err
			}
		}
	}
	return nil
}

// oneBlobFile is a blob.ReaderProvider for a single file. N is Pebble's type for file numbers, which is internal, so
// provide infers it from an example.
type oneBlobFile[N any] struct{ r blob.ValueReader }

func provide[N any](r blob.ValueReader, _ N) oneBlobFile[N] { return oneBlobFile[N]{r} }

func (p oneBlobFile[N]) GetValueReader(context.Context, N) (blob.ValueReader, func(), error) {
	return p.r, func() {}, nil
}

// unreadable returns the least range with all keys in the table's file that cannot be read. It loads the values that
// are in the named file, which is the table's or a blob file.
func (t *liveTable) unreadable(name string) (keys pebble.KeyRange, err error) {
	var values *blob.FileReader
	if isBlob(name) {
		if values, err = openBlobFile(t.e.fs, t.e.fs.PathJoin(t.e.dir, name)); err != nil {
			return keys, err // Pebble panics on a corrupt footer, so the engine cannot run with one
		}
		defer values.Close()
	}
	fetcher, blobs := t.values(values)
	defer fetcher.Close()
	err = readTable(t.e.fs, t.e.fs.PathJoin(t.e.dir, t.name), func(r *sstable.Reader) error {
		if err := checkTable(r, false); err != nil {
			return err
		}
		it, err := r.NewIter(sstable.NoTransforms, nil, nil, blobs)
		if err != nil {
			return err
		}
		defer it.Close()
		keys, err = unreadableKeys(it, t.blobs[name])
		return err
	})
	if isBadBlock(err) { // every key needs the index and the other metadata
		return t.keys, nil
	}
	return keys, err
}

// unreadableKeys scans a table from both ends. It loads the values in one blob file, or with blobID 0 those in the table.
//
// The result includes the intact key on each side of a corrupt data block. A read of that key may step into the block,
// and so would an excision that ended next to it.
func unreadableKeys(it sstable.Iterator, blobID uint64) (keys pebble.KeyRange, err error) {
	var bad [][]byte
	first, next := it.First, it.Next
	for _, edge := range [][]byte{{0, 0}, {0xff, 0}} { // below and above all keys
		for kv := first(); kv != nil; kv = next() {
			edge = append(edge[:0], kv.K.UserKey...)
			if from := kv.LazyValue().Fetcher; from == nil || uint64(from.BlobFileID) != blobID {
				continue
			}
			if _, _, err := kv.Value(nil); isBadBlock(err) {
				bad = append(bad, bytes.Clone(edge))
			} else if err != nil {
				return keys, err
			}
		}
		if err = it.Error(); !isBadBlock(err) {
			break
		}
		bad, err = append(bad, edge), nil
		first, next = it.Last, it.Prev
	}
	if len(bad) > 0 {
		keys = wholePrefixes(slices.MinFunc(bad, cockroachkvs.Compare), slices.MaxFunc(bad, cockroachkvs.Compare))
	}
	return keys, err
}

// seekEdges makes the reads with which Pebble finds what is left of the table after an excision, and whether it overlaps
// ingested tables that start at the given keys.
func (t *liveTable) seekEdges(excised pebble.KeyRange, starts [][]byte) error {
	outside := func(k []byte) bool {
		return cockroachkvs.Compare(k, t.keys.Start) <= 0 || cockroachkvs.Compare(k, t.keys.End) >= 0
	}
	forward := slices.DeleteFunc(append([][]byte{excised.End}, starts...), outside)
	if outside(excised.Start) && len(forward) == 0 {
		return nil
	}
	return readTable(t.e.fs, t.e.fs.PathJoin(t.e.dir, t.name), func(r *sstable.Reader) error {
		if err := checkTable(r, false); err != nil {
			return err
		}
		it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.DebugHandlesBlobContext)
		if err != nil {
			return err
		}
		if !outside(excised.Start) {
			it.SeekLT(excised.Start, 0)
		}
		for _, k := range forward {
			if it.Error() == nil {
				it.SeekGE(k, 0)
			}
		}
		return errors.Join(it.Error(), it.Close())
	})
}

// checkBlocks reads all blocks of a table or blob file.
func checkBlocks(f vfs.FS, path string) error {
	if !isBlob(path) {
		return readTable(f, path, func(r *sstable.Reader) error { return checkTable(r, true) })
	}
	r, err := openBlobFile(f, path)
	if err != nil {
		return err
	}
	defer r.Close()
	_, err = r.Layout() // the only method that reads every block
	return err
}

// checkTable reads the metadata of a table, and optionally its keys and values. Reader.ValidateBlockChecksums would skip
// the values of old versions.
func checkTable(r *sstable.Reader, withData bool) error {
	l, err := r.Layout() // reads the indexes
	if err != nil {
		return err
	}
	blocks := []block.Handle{l.RangeDel, l.RangeKey, l.Properties, l.BlobReferenceIndex}
	for _, b := range l.Filter {
		blocks = append(blocks, b.Handle)
	}
	if withData {
		for _, b := range l.Data {
			blocks = append(blocks, b.Handle)
		}
		blocks = append(blocks, l.ValueBlock...)
	}
	for _, b := range blocks {
		if b.Length > 0 && err == nil {
			err = r.BlockReader().Readable().ReadAt(context.Background(), make([]byte, b.Length+block.TrailerLen), int64(b.Offset))
		}
	}
	return err
}

func readTable(f vfs.FS, path string, read func(*sstable.Reader) error) error {
	file, err := openBlocks(f, path)
	if err != nil {
		return err
	}
	r, err := sstable.NewReader(context.Background(), file, sstable.ReaderOptions{
		Comparer: &cockroachkvs.Comparer, KeySchemas: sstable.MakeKeySchemas(&cockroachkvs.KeySchema),
	})
	if err != nil {
		return errors.Join(err, file.Close())
	}
	defer r.Close()
	return read(r)
}

func openBlobFile(f vfs.FS, path string) (*blob.FileReader, error) {
	file, err := openBlocks(f, path)
	if err != nil {
		return nil, err
	}
	r, err := blob.NewFileReader(context.Background(), file, blob.FileReaderOptions{})
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return r, nil
}

func openBlocks(f vfs.FS, path string) (objstorage.Readable, error) {
	file, err := f.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := file.Stat()
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	r, err := sstable.NewSimpleReadable(blockFile{file, info.Size()})
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return r, nil
}

// blockFile is a file that is read one block at a time. It verifies their checksums before Pebble does, because after
// each mismatch Pebble searches for the flipped bit, which takes seconds in a large block.
type blockFile struct {
	vfs.File
	size int64
}

// ReadAt implements vfs.File.
func (f blockFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(p, off)
	if err != nil || n < block.TrailerLen || off+int64(n) == f.size { // the footer is not a block
		return n, err
	}
	const mask = 0xa282ead8 // of the table format's CRC
	if sum := crc32.Checksum(p[:n-4], castagnoli()); bits.RotateLeft32(sum, -15)+mask != binary.LittleEndian.Uint32(p[n-4:]) {
		return 0, fmt.Errorf("%w at offset %d", errBadBlock, off)
	}
	return n, nil
}
