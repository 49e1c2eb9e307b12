package restore

import (
	"encoding/binary"

	"github.com/pontoon-kv/pontoon/internal/extsort"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// runBytesDefault is the size of a sorted run. Two are in memory: one fills while the other is written.
const runBytesDefault = 64 << 20

// sortHeaderSize is the length of the header that precedes a version's value in the sorter:
//
//	^revision(8) ^ordinal(4) tombstone(1) create revision(8) version(8) lease(8)
//
// Numbers are big endian. The first two are inverted, so that the newest version of a key sorts first.
const sortHeaderSize = 37

func addVersion(s *extsort.Sorter, v *Version) error {
	var h [sortHeaderSize]byte
	binary.BigEndian.PutUint64(h[0:], ^uint64(v.Mod))
	binary.BigEndian.PutUint32(h[8:], ^v.Op)
	if v.Tombstone {
		h[12] = 1
	}
	binary.BigEndian.PutUint64(h[13:], uint64(v.Create))
	binary.BigEndian.PutUint64(h[21:], uint64(v.Version.Version))
	binary.BigEndian.PutUint64(h[29:], uint64(v.Lease))
	return s.Add(v.Key, h[:], v.Value)
}

// eachVersion calls fn for the versions in key order, each key's newest first. A version is valid only during the
// call.
func eachVersion(s *extsort.Sorter, fn func(*Version) error) error {
	var v Version
	return s.Records(func(r extsort.Record) error {
		h := r.Value
		if len(h) < sortHeaderSize {
			return damagedError("the sorted runs")
		}
		v = Version{Key: r.Key, Version: storage.Version{
			Mod:       ids.Revision(^binary.BigEndian.Uint64(h[0:])),
			Op:        ^binary.BigEndian.Uint32(h[8:]),
			Tombstone: h[12] == 1,
			Create:    ids.Revision(binary.BigEndian.Uint64(h[13:])),
			Version:   int64(binary.BigEndian.Uint64(h[21:])),
			Lease:     int64(binary.BigEndian.Uint64(h[29:])),
			Value:     h[sortHeaderSize:],
		}}
		return fn(&v)
	})
}
