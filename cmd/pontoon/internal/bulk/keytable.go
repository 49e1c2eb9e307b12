package bulk

import (
	"encoding/binary"
	"hash/maphash"
	"os"
	"sync/atomic"
)

// keyTable maps any number of keys to revisions. It is a hash table whose buckets are in memory, and whose chains are
// in a temporary file. One goroutine may add keys while others look them up.
type keyTable struct {
	f       *os.File
	records int64
	// buckets has the number of the last record in each chain. Records count from 1.
	buckets []atomic.Int64
	// A key is identified by its bucket and an independent hash, which have 84 bits together.
	bucketSeed, hashSeed maphash.Seed
}

const (
	tableBuckets = 1 << 20
	// A record has the hash of its key, the revision, and the number of the previous record in its chain.
	recordBytes = 3 * 8
)

func newKeyTable() (*keyTable, error) {
	f, err := createTemp()
	if err != nil {
		return nil, err
	}
	return &keyTable{f: f, buckets: make([]atomic.Int64, tableBuckets), bucketSeed: maphash.MakeSeed(), hashSeed: maphash.MakeSeed()}, nil
}

func (t *keyTable) close() { _ = t.f.Close() }

func (t *keyTable) bucket(key []byte) *atomic.Int64 {
	return &t.buckets[maphash.Bytes(t.bucketSeed, key)%tableBuckets]
}

// add stores the revision of a key, unless it has one.
func (t *keyTable) add(key []byte, revision int64) error {
	if known, err := t.find(key); known != 0 || err != nil {
		return err
	}
	bucket := t.bucket(key)
	record := binary.BigEndian.AppendUint64(nil, maphash.Bytes(t.hashSeed, key))
	record = binary.BigEndian.AppendUint64(record, uint64(revision))
	record = binary.BigEndian.AppendUint64(record, uint64(bucket.Load()))
	if _, err := t.f.WriteAt(record, t.records*recordBytes); err != nil {
		return TempError(err)
	}
	t.records++
	bucket.Store(t.records)
	return nil
}

// find returns the revision of a key, or 0.
func (t *keyTable) find(key []byte) (int64, error) {
	for number := t.bucket(key).Load(); number != 0; {
		var record [recordBytes]byte
		if _, err := t.f.ReadAt(record[:], (number-1)*recordBytes); err != nil {
			return 0, TempError(err)
		}
		if binary.BigEndian.Uint64(record[:]) == maphash.Bytes(t.hashSeed, key) {
			return int64(binary.BigEndian.Uint64(record[8:])), nil
		}
		number = int64(binary.BigEndian.Uint64(record[16:]))
	}
	return 0, nil
}
