package etcdfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/fnv"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"go.etcd.io/bbolt"
)

// FuzzRead overwrites bytes of a small database: offset(2) value(1). The checksums of the meta pages are repaired,
// so that the changes reach the reader.
func FuzzRead(f *testing.F) {
	whole := smallDatabase(f)
	f.Add([]byte{}, uint16(0))
	f.Add([]byte{16 + 40, 0, 0xff, 12, 8, 0xff}, uint16(100))
	f.Fuzz(func(t *testing.T, edits []byte, cut uint16) {
		file := bytes.Clone(whole)
		for ; len(edits) >= 3; edits = edits[3:] {
			file[int(binary.LittleEndian.Uint16(edits))%len(file)] = edits[2]
		}
		for _, at := range []int{pageHeaderSize, pageSizeMin + pageHeaderSize} {
			sum := fnv.New64a()
			_, _ = sum.Write(file[at:][:metaSize-8])
			binary.LittleEndian.PutUint64(file[at+metaSize-8:], sum.Sum64())
		}
		file = file[:len(file)-int(cut)%len(file)]
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		db, err := Open(bytes.NewReader(file), int64(len(file)))
		if err == nil {
			_, err = db.Content()
		}
		if err == nil {
			err = db.Versions(func(Revision, *KeyValue, []byte) error { return nil })
		}
		runtime.ReadMemStats(&after)
		if corrupt := new(DamagedError); err != nil && (!errors.As(err, &corrupt) || bytes.Equal(file, whole)) {
			t.Fatal(err)
		}
		if n := after.TotalAlloc - before.TotalAlloc; n > 64<<20 {
			t.Fatalf("reading %d bytes has allocated %d", len(file), n)
		}
	})
}

// smallDatabase returns a file with branch pages, overflow pages and inline buckets.
func smallDatabase(f *testing.F) []byte {
	path := filepath.Join(f.TempDir(), "db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true, PageSize: pageSizeMin})
	if err != nil {
		f.Fatal(err)
	}
	keys := Bucket{Name: KeyBucket}
	for i := range uint32(20) {
		kv := KeyValue{Key: []byte{byte(i)}, Create: 2, Mod: 2, Version: 1, Value: make([]byte, 1+i/19*2000)}
		keys.Records = append(keys.Records, Record{Revision{Main: 2, Sub: i}.Append(nil), kv.Append(nil)})
	}
	var size int64
	err = db.Update(func(tx *bbolt.Tx) error {
		for _, b := range append((&Meta{Floor: 2, Leases: []Lease{{ID: 1, TTL: 5}}}).Buckets(), keys) {
			bucket, err := tx.CreateBucket([]byte(b.Name))
			for i := 0; i < len(b.Records) && err == nil; i++ {
				err = bucket.Put(b.Records[i].Key, b.Records[i].Value)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	err = errors.Join(err, db.View(func(tx *bbolt.Tx) error { size = tx.Size(); return nil }), db.Close())
	file, readErr := os.ReadFile(path)
	if err != nil || readErr != nil {
		f.Fatal(err, readErr)
	}
	return file[:size]
}
