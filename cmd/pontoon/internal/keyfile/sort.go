package keyfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/internal/extsort"
)

// runBytes is the size of each of the sorter's two buffers. Smaller ones would need more memory for the merge.
const runBytes = 24 << 20

// A sorted value begins with a header: the line number in big endian, so that duplicates are in the order of the
// file, and a byte that is 1 for a leased key.
const (
	leasedAt    = 8
	headerBytes = 9
)

// Sorted has the entries of a file. Large ones are in a temporary directory, so it must be closed.
type Sorted struct {
	Keys int64

	dir    string
	sorter *extsort.Sorter
}

// Sort reads a whole file. mapKey returns the key to store for each one in the file, or the reason why it is invalid.
// progress gets the number of keys so far.
func Sort(r io.Reader, mapKey func([]byte) ([]byte, error), progress func(keys int64)) (*Sorted, error) {
	dir, err := os.MkdirTemp("", "pontoon-load-*")
	if err != nil {
		return nil, bulk.TempError(err)
	}
	s := &Sorted{dir: dir, sorter: extsort.New(extsort.Config{FS: vfs.Default, Dir: dir, RunBytes: runBytes, Background: true})}
	var header [headerBytes]byte
	err = read(r, func(line int64, entry bulk.Entry) error {
		key, err := mapKey(entry.Key)
		if err != nil {
			return &LineError{line, err}
		}
		binary.BigEndian.PutUint64(header[:], uint64(line))
		header[leasedAt] = 0
		if entry.Leased {
			header[leasedAt] = 1
		}
		if err := s.sorter.Add(key, header[:], entry.Value); err != nil {
			return bulk.TempError(err)
		}
		s.Keys++
		progress(s.Keys)
		return nil
	})
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Each is a bulk.Source. It fails when it reaches a duplicate key.
func (s *Sorted) Each(fn func(bulk.Entry) error) error {
	var previousKey []byte
	var previousLine int64
	var failed error
	err := s.sorter.Records(func(r extsort.Record) error {
		line := int64(binary.BigEndian.Uint64(r.Value))
		if bytes.Equal(r.Key, previousKey) {
			failed = &LineError{line, fmt.Errorf("duplicate of the key in line %d: remove one", previousLine)}
			return failed
		}
		previousKey = append(previousKey[:0], r.Key...)
		previousLine = line
		failed = fn(bulk.Entry{Key: r.Key, Value: r.Value[headerBytes:], Leased: r.Value[leasedAt] == 1})
		return failed
	})
	if failed == nil && err != nil {
		return bulk.TempError(err)
	}
	return failed
}

// Close removes the temporary directory.
func (s *Sorted) Close() {
	s.sorter.Close()
	_ = os.RemoveAll(s.dir)
}
