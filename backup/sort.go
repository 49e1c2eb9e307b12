package backup

import (
	"encoding/binary"
	"errors"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/extsort"
	"github.com/pontoon-kv/pontoon/internal/flow/budget"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// memoryDefault is the memory of a sorter. Versions beyond it spill to disk.
const memoryDefault = 64 << 20

// sortKeySize is the length of a sort key: revision(8) sub(4) tombstone(1), big endian.
const sortKeySize = 13

// sorter sorts versions by revision. Ranges return them in key order.
type sorter struct {
	sorted  *extsort.Sorter
	fs      vfs.FS
	dir     string
	memory  budget.Grant
	scratch []byte
	records int
	bytes   int64
	sum     uint64 // of the hashes of all records, because the temporary files have no checksums
}

// newSorter returns a sorter that must be closed, even with an error. checkSpace may be nil.
func newSorter(fs vfs.FS, dir string, memory int, checkSpace func() error) (*sorter, error) {
	sorted := extsort.New(extsort.Config{FS: fs, Dir: dir, RunBytes: memory, BeforeSpill: checkSpace})
	return &sorter{sorted: sorted, fs: fs, dir: dir}, fs.MkdirAll(dir, 0o700)
}

// add adds a version. build appends the version's record to its argument.
func (s *sorter) add(r etcdfile.Revision, build func([]byte) []byte) error {
	var key [sortKeySize]byte
	binary.BigEndian.PutUint64(key[:], uint64(r.Main))
	binary.BigEndian.PutUint32(key[8:], r.Sub)
	if r.Tombstone {
		key[12] = 1
	}
	s.scratch = build(s.scratch[:0])
	s.records++
	s.bytes += int64(len(s.scratch))
	s.sum += recordHash(r, s.scratch)
	return s.sorted.Add(key[:], s.scratch)
}

// lengths calls fn for each version, in order, with the length of its record.
func (s *sorter) lengths(fn func(etcdfile.Revision, int) error) error {
	return s.sorted.Keys(decoded(func(r etcdfile.Revision, rec extsort.Record) error { return fn(r, rec.ValueLen) }))
}

// versions calls fn for each version, in order. The record is valid only during the call. The versions are
// verified only when it has returned nil.
func (s *sorter) versions(fn func(etcdfile.Revision, []byte) error) error {
	var sum uint64
	err := s.sorted.Records(decoded(func(r etcdfile.Revision, rec extsort.Record) error {
		sum += recordHash(r, rec.Value)
		return fn(r, rec.Value)
	}))
	if err == nil && sum != s.sum {
		return errCorruptRun
	}
	return err
}

var errCorruptRun = errors.New("a temporary file of sorted versions is corrupt")

func recordHash(r etcdfile.Revision, record []byte) uint64 {
	var key [32]byte
	return xxhash.Sum64(r.Append(key[:0])) ^ 3*xxhash.Sum64(record)
}

// decoded returns a callback that passes fn the revision in each sort key.
func decoded(fn func(etcdfile.Revision, extsort.Record) error) func(extsort.Record) error {
	return func(rec extsort.Record) error {
		key := rec.Key
		if len(key) != sortKeySize {
			return errCorruptRun
		}
		return fn(etcdfile.Revision{
			Main: ids.Revision(binary.BigEndian.Uint64(key)), Sub: binary.BigEndian.Uint32(key[8:]), Tombstone: key[12] == 1,
		}, rec)
	}
}

// close releases the memory and removes the files.
func (s *sorter) close() error {
	s.sorted.Close()
	s.memory.Done()
	return s.fs.RemoveAll(s.dir)
}
