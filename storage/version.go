package storage

import (
	"encoding/binary"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage/lineage"
)

// A version record is
//
//	flags(1) [uvarint(mod - create) uvarint(version)] [lease(8)] [uvarint(op)]
//	[uvarint(mod - prev) uvarint(size of prev)] [uvarint(len) replaced] value
//
// A tombstone has neither the first bracket nor a value. The other brackets exist if their flag is set. The
// revision itself is in the key. prev and flagUnbroken are the version's lineage.Link, and require formatLinks.
//
// replaced has the versions that this one has replaced at the same revision, from new to old:
//
//	{ uvarint(len) record } …
const (
	flagTombstone byte = 1 << iota
	flagLease
	flagOp
	flagReplaced
	flagPrev
	flagUnbroken
	flagsKnown = flagTombstone | flagLease | flagOp | flagReplaced | flagPrev | flagUnbroken
)

// appendVersionHeader appends the record of v up to its value.
func appendVersionHeader(dst []byte, v *Version, replaced []byte) []byte {
	at := len(dst)
	dst = append(dst, 0)
	flags := byte(0)
	if v.Tombstone {
		flags |= flagTombstone
	} else {
		dst = binary.AppendUvarint(dst, uint64(v.Mod-v.Create))
		dst = binary.AppendUvarint(dst, uint64(v.Version))
	}
	if v.Lease != 0 {
		flags |= flagLease
		dst = binary.BigEndian.AppendUint64(dst, uint64(v.Lease))
	}
	if v.Op != 0 {
		flags |= flagOp
		dst = binary.AppendUvarint(dst, uint64(v.Op))
	}
	if v.Lineage.Prev != 0 {
		flags |= flagPrev
		dst = binary.AppendUvarint(dst, uint64(v.Mod-v.Lineage.Prev))
		dst = binary.AppendUvarint(dst, uint64(v.Lineage.PrevSize))
	}
	if v.Lineage.Unbroken {
		flags |= flagUnbroken
	}
	if len(replaced) > 0 {
		flags |= flagReplaced
		dst = append(binary.AppendUvarint(dst, uint64(len(replaced))), replaced...)
	}
	dst[at] = flags
	return dst
}

// appendReplaced appends a version to those that another one has replaced.
func appendReplaced(dst []byte, v *Version) []byte {
	unlinked := *v
	unlinked.Lineage = lineage.Info{} // Format.admit sees only the outer record
	record := appendVersionHeader(nil, &unlinked, nil)
	if !v.Tombstone {
		record = append(record, v.Value...)
	}
	return append(binary.AppendUvarint(dst, uint64(len(record))), record...)
}

// nextReplaced decodes the first of the versions that another one has replaced, and returns the others.
func nextReplaced(replaced []byte, mod ids.Revision, v *Version) (rest []byte, err error) {
	record, rest, ok := cutBytes(replaced)
	if !ok {
		return nil, errBadVersion(mod)
	}
	err = decodeVersion(record, mod, v)
	v.Replaced = true
	return rest, err
}

// eachVersion calls fn for the version of a record, and then for those that it has replaced, from new to old.
// more is false if fn has returned false. It overwrites v.
func eachVersion(
	key, record []byte, mod ids.Revision, v *Version, fn func(key []byte, v *Version) (more bool),
) (more bool, err error) {
	replaced, err := decodeVersions(record, mod, v)
	for err == nil && fn(key, v) {
		if len(replaced) == 0 {
			return true, nil
		}
		replaced, err = nextReplaced(replaced, mod, v)
	}
	return false, err
}

// cutBytes returns what follows its length, and the rest.
func cutBytes(p []byte) (b, rest []byte, ok bool) {
	n, used := binary.Uvarint(p)
	if used <= 0 || n > uint64(len(p)-used) {
		return nil, nil, false
	}
	p = p[used:]
	return p[:n:n], p[n:], true
}

// isTombstone reads only the flags of a record.
func isTombstone(record []byte) bool { return len(record) > 0 && record[0]&flagTombstone != 0 }

// decodeVersion decodes the record of revision mod into v, and sets every field. v.Value aliases record. It
// is nil only if v is a tombstone.
func decodeVersion(record []byte, mod ids.Revision, v *Version) error {
	_, err := decodeVersions(record, mod, v)
	return err
}

// decodeVersions is decodeVersion for the history. It also returns the versions that v has replaced, for
// nextReplaced.
func decodeVersions(record []byte, mod ids.Revision, v *Version) (replaced []byte, err error) {
	*v = Version{Mod: mod}
	if len(record) == 0 || record[0]&^flagsKnown != 0 {
		return nil, errBadVersion(mod)
	}
	flags, p := record[0], record[1:]
	if flags&flagTombstone != 0 {
		v.Tombstone = true
	} else {
		age, n := binary.Uvarint(p)
		if n <= 0 || age >= uint64(mod) {
			return nil, errBadVersion(mod)
		}
		p = p[n:]
		count, n := binary.Uvarint(p)
		if n <= 0 {
			return nil, errBadVersion(mod)
		}
		p = p[n:]
		v.Create, v.Version = mod-ids.Revision(age), int64(count)
	}
	if flags&flagLease != 0 {
		if len(p) < 8 {
			return nil, errBadVersion(mod)
		}
		v.Lease, p = int64(binary.BigEndian.Uint64(p)), p[8:]
	}
	if flags&flagOp != 0 {
		op, n := binary.Uvarint(p)
		if n <= 0 || op > 1<<32-1 {
			return nil, errBadVersion(mod)
		}
		v.Op, p = uint32(op), p[n:]
	}
	if flags&flagPrev != 0 {
		age, n := binary.Uvarint(p)
		if n <= 0 || age == 0 || age >= uint64(mod) {
			return nil, errBadVersion(mod)
		}
		size, m := binary.Uvarint(p[n:])
		if m <= 0 || size > 1<<32-1 {
			return nil, errBadVersion(mod)
		}
		v.Lineage.Prev, v.Lineage.PrevSize, p = mod-ids.Revision(age), uint32(size), p[n+m:]
	}
	v.Lineage.Unbroken = flags&flagUnbroken != 0
	if flags&flagReplaced != 0 {
		var ok bool
		if replaced, p, ok = cutBytes(p); !ok {
			return nil, errBadVersion(mod)
		}
	}
	if !v.Tombstone {
		v.Value = p
	} else if len(p) != 0 {
		return nil, errBadVersion(mod)
	}
	return replaced, nil
}

func errBadVersion(mod ids.Revision) error {
	return fmt.Errorf("malformed record of revision %d", mod)
}
