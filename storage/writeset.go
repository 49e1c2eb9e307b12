package storage

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"sync"
)

// The bytes of a WriteSet are Pebble's representation of a batch. To apply an entry, a replica copies them
// into its own batch. So neither the leader nor a follower encodes anything twice:
//
//	header   sequence number (8, zero)   count (4, little endian)
//	op       kind (1)  uvarint(len) key  [uvarint(len) value]          kind 1 sets, kind 0 deletes (no value)
const (
	writeHeaderLen = 12
	opDelete       = 0
	opSet          = 1
	// writeSetKeepBytes is the size above which the buffer of a pooled WriteSet is not reused.
	writeSetKeepBytes = 1 << 20
)

// WriteSet has the effects of an entry on the replicated state. Evaluation builds it.
type WriteSet struct {
	buf   []byte
	count uint32
	key   []byte
	head  []byte
	// replaced has, by engine key, the versions that were put and wait for the one that has replaced them.
	// It is nil if there are none.
	replaced map[string][]byte
}

var writeSetPool = sync.Pool{New: func() any { return &WriteSet{buf: make([]byte, writeHeaderLen, 512)} }}

// NewWriteSet returns an empty write set. Release returns it to the pool.
func NewWriteSet() *WriteSet {
	w := writeSetPool.Get().(*WriteSet)
	w.Reset()
	return w
}

// Release returns the write set to the pool. Its bytes must not be used after that.
func (w *WriteSet) Release() {
	if cap(w.buf) <= writeSetKeepBytes {
		writeSetPool.Put(w)
	}
}

// Reset empties the write set.
func (w *WriteSet) Reset() {
	w.buf = w.buf[:writeHeaderLen]
	clear(w.buf)
	w.count, w.replaced = 0, nil
}

// PutVersion writes one version of an addressed user key. v.Mod must be positive, and not below v.Create. If
// v is replaced, it gets into the write set only with the version that has replaced it, which has to follow.
func (w *WriteSet) PutVersion(key []byte, v *Version) {
	w.key = appendVersionKey(w.key[:0], key, v.Mod)
	replaced := w.replaced[string(w.key)]
	if v.Replaced {
		if w.replaced == nil {
			w.replaced = map[string][]byte{}
		}
		w.replaced[string(w.key)] = append(appendReplaced(nil, v), replaced...)
		return
	}
	w.head = appendVersionHeader(w.head[:0], v, replaced)
	value := v.Value
	if v.Tombstone {
		value = nil
	}
	w.op(opSet, w.key)
	w.buf = binary.AppendUvarint(w.buf, uint64(len(w.head)+len(value)))
	w.buf = append(w.buf, w.head...)
	w.buf = append(w.buf, value...)
}

// PutSystem writes an addressed system key.
func (w *WriteSet) PutSystem(key, value []byte) {
	w.key = appendPrefix(w.key[:0], key)
	w.op(opSet, w.key)
	w.value(value)
}

// DeleteSystem removes an addressed system key.
func (w *WriteSet) DeleteSystem(key []byte) {
	w.key = appendPrefix(w.key[:0], key)
	w.op(opDelete, w.key)
}

// PutKeyed writes a value of replicated state that belongs to an addressed key, and so to the range that owns
// that key. These are locks, outcomes, registrations, and the index of leases. kind is 1 … KeyedKindMax.
// suffix distinguishes several values of one kind and key.
func (w *WriteSet) PutKeyed(kind byte, key, suffix, value []byte) {
	w.key = appendKeyedKey(w.key[:0], kind, key, suffix)
	w.op(opSet, w.key)
	w.value(value)
}

// DeleteKeyed deletes a value that PutKeyed has written.
func (w *WriteSet) DeleteKeyed(kind byte, key, suffix []byte) {
	w.key = appendKeyedKey(w.key[:0], kind, key, suffix)
	w.op(opDelete, w.key)
}

func (w *WriteSet) op(kind byte, key []byte) {
	w.buf = append(w.buf, kind)
	w.value(key)
	w.count++
}

func (w *WriteSet) value(v []byte) {
	w.buf = binary.AppendUvarint(w.buf, uint64(len(v)))
	w.buf = append(w.buf, v...)
}

// Bytes returns the bytes for an entry. They are valid until the next call of a method that changes the write
// set.
func (w *WriteSet) Bytes() []byte {
	binary.LittleEndian.PutUint32(w.buf[8:], w.count)
	return w.buf
}

// Len returns the number of bytes so far, or 0 if the write set is empty.
func (w *WriteSet) Len() int {
	if w.count == 0 {
		return 0
	}
	return len(w.buf)
}

// Empty reports whether the write set has no operations.
func (w *WriteSet) Empty() bool { return w.count == 0 }

// writeReader reads the bytes of a write set, and checks all of them.
type writeReader struct {
	rest []byte
	left uint32
}

func readWrites(writeSet []byte) (writeReader, error) {
	if len(writeSet) < writeHeaderLen || !bytes.Equal(writeSet[:8], make([]byte, 8)) {
		return writeReader{}, fmt.Errorf("malformed write set: bad header")
	}
	return writeReader{rest: writeSet[writeHeaderLen:], left: binary.LittleEndian.Uint32(writeSet[8:])}, nil
}

// next returns the next operation. ok is false at the end.
func (r *writeReader) next() (del bool, key, value []byte, ok bool, err error) {
	if r.left == 0 {
		if len(r.rest) != 0 {
			return false, nil, nil, false, fmt.Errorf("malformed write set: %d bytes after the last operation", len(r.rest))
		}
		return false, nil, nil, false, nil
	}
	if len(r.rest) == 0 || r.rest[0] > opSet {
		return false, nil, nil, false, fmt.Errorf("malformed write set: missing or unknown operation")
	}
	del = r.rest[0] == opDelete
	r.rest = r.rest[1:]
	if key, ok = r.bytes(); ok && !del {
		value, ok = r.bytes()
	}
	if !ok {
		return false, nil, nil, false, fmt.Errorf("malformed write set: truncated operation")
	}
	r.left--
	return del, key, value, true, nil
}

// bytes reads a length and as many bytes. The encoded length has at most five bytes, because Pebble reads no
// more.
func (r *writeReader) bytes() ([]byte, bool) {
	n, used := binary.Uvarint(r.rest)
	if used <= 0 || used > binary.MaxVarintLen32 || n > uint64(len(r.rest)-used) {
		return nil, false
	}
	b := r.rest[used : used+int(n)]
	r.rest = r.rest[used+int(n):]
	return b, true
}

// checkWriteSet returns an error if the bytes of a write set are invalid.
func checkWriteSet(writeSet []byte) error {
	r, err := readWrites(writeSet)
	if err != nil {
		return err
	}
	for {
		del, key, _, ok, err := r.next()
		if err != nil || !ok {
			return err
		}
		if err := checkWrite(key, del); err != nil {
			return fmt.Errorf("write set rejected: %w", err)
		}
	}
}

// DecodeWrites calls fn for each version of a user key in the bytes of a write set, in the order in which
// they were written, but for replaced versions: these follow the one that has replaced them. key and v are
// valid only during the call. v.Value aliases writeSet.
func DecodeWrites(writeSet []byte, fn func(key []byte, v *Version) error) error {
	if len(writeSet) == 0 {
		return nil
	}
	r, err := readWrites(writeSet)
	if err != nil {
		return err
	}
	var v Version
	for {
		del, k, value, ok, err := r.next()
		if err != nil || !ok {
			return err
		}
		if del || len(k) == 0 || k[0] != classUser {
			continue
		}
		key, rev, ok := splitVersionKey(k)
		if !ok {
			return fmt.Errorf("malformed write set: bad version key %x", k)
		}
		replaced, err := decodeVersions(value, rev, &v)
		if err == nil {
			err = fn(key, &v)
		}
		for len(replaced) > 0 && err == nil {
			if replaced, err = nextReplaced(replaced, rev, &v); err == nil {
				err = fn(key, &v)
			}
		}
		if err != nil {
			return err
		}
	}
}

// DecodeKeyed calls fn for each value of a kind that PutKeyed has added to a write set. The value aliases writeSet.
func DecodeKeyed(writeSet []byte, kind byte, fn func(value []byte) error) error {
	if len(writeSet) == 0 {
		return nil
	}
	r, err := readWrites(writeSet)
	if err != nil {
		return err
	}
	for {
		del, k, value, ok, err := r.next()
		if ok && !del && bytes.HasPrefix(k, []byte{classKeyed, kind}) {
			err = fn(value)
		}
		if err != nil || !ok {
			return err
		}
	}
}
