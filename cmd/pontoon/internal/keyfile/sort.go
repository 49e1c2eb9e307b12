package keyfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/bulk"
	"github.com/pontoon-kv/pontoon/internal/extsort"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A sorted value begins with a header of three numbers in big endian. The line number is first, so that duplicates
// are in the order of the file.
const (
	leaseAt       = 8
	modRevisionAt = 16
	headerBytes   = 24
)

// Sorted returns a source that reads and sorts a whole file before it yields the first key. It fails when it reaches a
// duplicate. prepare may change each line's key, or return why the line is invalid.
func Sorted(r io.Reader, prepare func(*mvccpb.KeyValue) error) bulk.Source {
	return func(fn func(*mvccpb.KeyValue) error) error {
		sorter, err := bulk.NewSorter()
		if err != nil {
			return err
		}
		defer sorter.Close()
		var header [headerBytes]byte
		err = read(r, func(line int64, kv *mvccpb.KeyValue) error {
			if err := prepare(kv); err != nil {
				return &LineError{line, err}
			}
			binary.BigEndian.PutUint64(header[:], uint64(line))
			binary.BigEndian.PutUint64(header[leaseAt:], uint64(kv.Lease))
			binary.BigEndian.PutUint64(header[modRevisionAt:], uint64(kv.ModRevision))
			if err := sorter.Add(kv.Key, header[:], kv.Value); err != nil {
				return bulk.TempError(err)
			}
			return nil
		})
		if err != nil {
			return err
		}
		return eachSorted(sorter, fn)
	}
}

func eachSorted(sorter *bulk.Sorter, fn func(*mvccpb.KeyValue) error) error {
	var previousKey []byte
	var previousLine int64
	var failed error
	var kv mvccpb.KeyValue
	err := sorter.Records(func(r extsort.Record) error {
		line := int64(binary.BigEndian.Uint64(r.Value))
		if bytes.Equal(r.Key, previousKey) {
			failed = &LineError{line, fmt.Errorf("duplicate of the key in line %d: remove one", previousLine)}
			return failed
		}
		previousKey = append(previousKey[:0], r.Key...)
		previousLine = line
		kv.Key, kv.Value = r.Key, r.Value[headerBytes:]
		kv.Lease = int64(binary.BigEndian.Uint64(r.Value[leaseAt:]))
		kv.ModRevision = int64(binary.BigEndian.Uint64(r.Value[modRevisionAt:]))
		failed = fn(&kv)
		return failed
	})
	if failed == nil && err != nil {
		return bulk.TempError(err)
	}
	return failed
}
