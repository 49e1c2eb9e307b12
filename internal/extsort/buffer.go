package extsort

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// headerSize is the length of a record's header: key length(4) value length(4), little endian.
	headerSize = 8
	// entrySize is the memory that an entry takes.
	entrySize = 16
)

func lengths(header []byte) (key, value int) {
	return int(binary.LittleEndian.Uint32(header)), int(binary.LittleEndian.Uint32(header[4:]))
}

// buffer holds records in memory.
type buffer struct {
	data       []byte // header, key and value of each record
	index      []entry
	valueBytes int
	shared     int // length of the prefix that all keys share
}

// entry locates a record in a buffer. abbreviated has the first bytes of its key after the shared prefix, which
// decide most comparisons.
type entry struct {
	abbreviated uint64
	at          int
}

func (b *buffer) size() int { return len(b.data) + len(b.index)*entrySize }

func (b *buffer) add(key []byte, valueLen int, value [][]byte) {
	if len(b.index) == 0 {
		b.shared = len(key)
	} else {
		first, n := b.record(b.index[0]).Key, 0
		for n < min(b.shared, len(key)) && first[n] == key[n] {
			n++
		}
		b.shared = n
	}
	b.index = append(b.index, entry{at: len(b.data)})
	b.data = binary.LittleEndian.AppendUint32(b.data, uint32(len(key)))
	b.data = binary.LittleEndian.AppendUint32(b.data, uint32(valueLen))
	b.data = append(b.data, key...)
	for _, part := range value {
		b.data = append(b.data, part...)
	}
	b.valueBytes += valueLen
}

func (b *buffer) record(e entry) Record {
	key, value := lengths(b.data[e.at:])
	body := b.data[e.at+headerSize:]
	return Record{Key: body[:key], Value: body[key : key+value], ValueLen: value}
}

func (b *buffer) sort() {
	for i, e := range b.index {
		var padded [8]byte
		copy(padded[:], b.record(e).Key[b.shared:])
		b.index[i].abbreviated = binary.BigEndian.Uint64(padded[:])
	}
	slices.SortFunc(b.index, func(x, y entry) int {
		if x.abbreviated != y.abbreviated {
			return cmp.Compare(x.abbreviated, y.abbreviated)
		}
		first, second := b.record(x), b.record(y)
		return compare(&first, &second)
	})
}

// flush sorts the records, writes them as a run and empties the buffer.
func (b *buffer) flush(fs vfs.FS, path string) error {
	b.sort()
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	w := bufio.NewWriterSize(f, 512<<10) // Flush returns the first error of a Write
	for _, e := range b.index {
		_, _ = w.Write(b.data[e.at:][:headerSize+len(b.record(e).Key)])
	}
	for _, e := range b.index {
		_, _ = w.Write(b.record(e).Value)
	}
	*b = buffer{data: b.data[:0], index: b.index[:0]}
	return errors.Join(w.Flush(), f.Close())
}

// cursor reads a sorted buffer.
func (b *buffer) cursor(values bool) *cursor {
	c, rest := &cursor{}, b.index
	c.next = func() (bool, error) {
		if len(rest) == 0 {
			return false, nil
		}
		if c.Record, rest = b.record(rest[0]), rest[1:]; !values {
			c.Value = nil
		}
		return true, nil
	}
	return c
}
