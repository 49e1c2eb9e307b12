package heat

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
)

// A bucket is encoded as
//
//	how many bytes its key shares with the key before · how many others follow · these · the four counts
//
// and a Ring as
//
//	header · number of columns · for each: from, to, revision, number of bytes, the buckets · CRC-32C of all
//
// All numbers but the checksum are varints.

// header begins the file of a Ring. Its last digit is the version.
const header = "pontoon heat 1\n"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var errDamaged = errors.New("heat: corrupt data")

func appendBuckets(to []byte, b []Bucket) []byte {
	last := ""
	for i := range b {
		key, n := b[i].Start, 0
		for n < len(key) && n < len(last) && key[n] == last[n] {
			n++
		}
		to = binary.AppendUvarint(to, uint64(n))
		to = binary.AppendUvarint(to, uint64(len(key)-n))
		to = append(to, key[n:]...)
		for _, c := range b[i].Counts {
			to = binary.AppendUvarint(to, c)
		}
		last = key
	}
	return to
}

// readBuckets decodes buckets, and checks that they cover all keys in order.
func readBuckets(data []byte) ([]Bucket, error) {
	var out []Bucket
	in := reader{data: data}
	for last := ""; len(in.data) > 0; last = out[len(out)-1].Start {
		n := in.number()
		rest := in.bytes(in.number())
		if in.failed || n > uint64(len(last)) {
			return nil, errDamaged
		}
		var key strings.Builder
		key.WriteString(last[:n])
		key.Write(rest)
		b := Bucket{Start: key.String()}
		for k := range b.Counts {
			b.Counts[k] = in.number()
		}
		if in.failed || (len(out) == 0) != (b.Start == "") || len(out) > 0 && b.Start <= last {
			return nil, errDamaged
		}
		out = append(out, b)
	}
	if len(out) == 0 {
		return nil, errDamaged
	}
	return out, nil
}

// reader reads what was encoded. After the first failure it returns zero values.
type reader struct {
	data   []byte
	failed bool
}

func (r *reader) number() uint64 {
	v, n := binary.Uvarint(r.data)
	if n <= 0 {
		r.failed, r.data = true, nil
		return 0
	}
	r.data = r.data[n:]
	return v
}

func (r *reader) bytes(n uint64) []byte {
	if n > uint64(len(r.data)) {
		r.failed, r.data = true, nil
		return nil
	}
	b := r.data[:n:n]
	r.data = r.data[n:]
	return b
}

// Encode returns all columns for a file.
func (r *Ring) Encode() []byte {
	r.mu.Lock()
	columns := slices.Clone(r.mu.columns)
	r.mu.Unlock()
	size := len(header) + 16
	for i := range columns {
		size += len(columns[i].data) + 32
	}
	out := append(make([]byte, 0, size), header...)
	out = binary.AppendUvarint(out, uint64(len(columns)))
	for _, p := range columns {
		for _, v := range []int64{p.from, p.to, p.revision, int64(len(p.data))} {
			out = binary.AppendUvarint(out, uint64(v))
		}
		out = append(out, p.data...)
	}
	return binary.LittleEndian.AppendUint32(out, crc32.Checksum(out, castagnoli))
}

// Decode returns the Ring that was encoded.
func Decode(data []byte) (*Ring, error) {
	if !strings.HasPrefix(string(data[:min(len(data), len(header))]), header) {
		return nil, errors.New("heat: unknown file format or version")
	}
	n := len(data) - 4
	if n < len(header) || crc32.Checksum(data[:n], castagnoli) != binary.LittleEndian.Uint32(data[n:]) {
		return nil, errDamaged
	}
	in, r := reader{data: data[len(header):n]}, &Ring{}
	columns := in.number()
	for i := uint64(0); i < columns && !in.failed; i++ {
		p := packed{from: int64(in.number()), to: int64(in.number()), revision: int64(in.number())}
		p.data = slices.Clone(in.bytes(in.number()))
		b, err := readBuckets(p.data)
		if err != nil {
			return nil, fmt.Errorf("column %d: %w", i, err)
		}
		p.buckets = len(b)
		r.mu.columns = append(r.mu.columns, p)
	}
	if in.failed || len(in.data) > 0 {
		return nil, errDamaged
	}
	return r, nil
}
