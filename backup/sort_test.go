package backup

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestSorter sorts versions that fit into memory, and ones that take many runs.
func TestSorter(t *testing.T) {
	for _, memory := range []int{1 << 20, 1000, 1} {
		fs := vfs.NewMem()
		s, err := newSorter(fs, "tmp", memory, nil)
		if err != nil {
			t.Fatal(err)
		}
		const n = 500
		record := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, i%70) }
		for _, i := range rand.Perm(n) {
			r := etcdfile.Revision{Main: ids.Revision(i / 3), Sub: uint32(i % 3), Tombstone: i%5 == 0}
			if err := s.add(r, func(dst []byte) []byte { return append(dst, record(i)...) }); err != nil {
				t.Fatal(err)
			}
		}
		revision := func(i int) etcdfile.Revision {
			return etcdfile.Revision{Main: ids.Revision(i / 3), Sub: uint32(i % 3), Tombstone: i%5 == 0}
		}
		type visit func(r etcdfile.Revision, length int, record []byte) error
		check := func(what string, each func(visit) error) {
			i := 0
			err := each(func(r etcdfile.Revision, length int, got []byte) error {
				if r != revision(i) ||
					length != i%70 ||
					got != nil && !bytes.Equal(got, record(i)) {
					return fmt.Errorf("%s: version %d is %+v with %d bytes", what, i, r, length)
				}
				i++
				return nil
			})
			if err != nil || i != n {
				t.Fatalf("%d versions: %v", i, err)
			}
		}
		check("lengths", func(fn visit) error {
			return s.lengths(func(r etcdfile.Revision, n int) error { return fn(r, n, nil) })
		})
		check("versions", func(fn visit) error {
			return s.versions(func(r etcdfile.Revision, b []byte) error { return fn(r, len(b), b) })
		})
		if err := s.close(); err != nil {
			t.Fatal(err)
		}
		if left, _ := fs.List("tmp"); len(left) > 0 {
			t.Errorf("left on the disk: %v", left)
		}
	}
}

func TestJoinCRC(t *testing.T) {
	table := crc32.MakeTable(crc32.Castagnoli)
	data := make([]byte, 10_000)
	for i := range data {
		data[i] = byte(rand.Uint32())
	}
	for range 200 {
		n := rand.IntN(len(data))
		k := rand.IntN(n + 1)
		want := crc32.Checksum(data[:n], table)
		j := joiner{sum: crc32.Checksum(data[:k], table), factors: make(map[int]uint32)}
		if j.add(crc32.Checksum(data[k:n], table), n-k); j.sum != want {
			t.Fatalf("pieces of %d and %d bytes: %x, not %x", k, n-k, j.sum, want)
		}
	}
}
