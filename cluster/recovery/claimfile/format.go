package claimfile

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/protobuf/encoding/protowire"
)

// A file has two blocks, each with its length and a checksum. The rest of a longer version may follow.
//
//	first   version, incarnation, first epoch, last epoch, { range, generation, index, revision, last, start, end } …
//	second  checksum of the first, serial, { version, revision } …
//
// Releases up to 0.8.0 write and read only the first.
const version = 1

func (f *File) encode() []byte {
	first := appendNumbers(nil, version, f.Incarnation, f.FirstEpoch, f.LastEpoch)
	for _, c := range f.Claims {
		first = appendNumbers(first, uint64(c.Range), uint64(c.Generation), c.Index, uint64(c.Revision), uint64(c.Last))
		first = protowire.AppendBytes(first, c.Span.Start)
		first = protowire.AppendBytes(first, c.Span.End)
	}
	second := appendNumbers(nil, uint64(crc32.ChecksumIEEE(first)), f.serial)
	for _, fence := range f.Fences {
		second = appendNumbers(second, fence.Version, uint64(fence.Revision))
	}
	return appendBlock(appendBlock(nil, first), second)
}

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = protowire.AppendVarint(b, n)
	}
	return b
}

func appendBlock(b, content []byte) []byte {
	b = protowire.AppendBytes(b, content)
	return binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(content))
}

// cutBlock returns no content unless data begins with an intact block.
func cutBlock(data []byte) (content, rest []byte) {
	content, n := protowire.ConsumeBytes(data)
	if n < 0 || len(data) < n+crc32.Size || binary.BigEndian.Uint32(data[n:]) != crc32.ChecksumIEEE(content) {
		return nil, nil
	}
	return content, data[n+crc32.Size:]
}

// decode takes a file with a torn second block for one of 0.8.0. Its serial is then 0, so Read prefers the other file.
func decode(data []byte) (f File, ok bool) {
	first, rest := cutBlock(data)
	d := decoder{rest: first}
	if d.number() != version {
		return f, false
	}
	f = File{Incarnation: d.number(), FirstEpoch: d.number(), LastEpoch: d.number()}
	for len(d.rest) > 0 {
		f.Claims = append(f.Claims, Claim{
			Range: ids.RangeID(d.number()), Generation: ids.Generation(d.number()), Index: d.number(),
			Revision: ids.Revision(d.number()), Last: ids.Revision(d.number()), Span: ids.Span{Start: d.key(), End: d.key()},
		})
	}
	d.rest, _ = cutBlock(rest)
	if len(d.rest) > 0 && d.number() == uint64(crc32.ChecksumIEEE(first)) {
		f.serial = d.number()
		for len(d.rest) > 0 {
			f.Fences = append(f.Fences, Fence{Version: d.number(), Revision: ids.Revision(d.number())})
		}
	}
	return f, !d.malformed
}

type decoder struct {
	rest      []byte
	malformed bool
}

func (d *decoder) number() uint64 {
	v, n := protowire.ConsumeVarint(d.rest)
	d.skip(n)
	return v
}

func (d *decoder) key() []byte {
	v, n := protowire.ConsumeBytes(d.rest)
	d.skip(n)
	return v
}

func (d *decoder) skip(n int) {
	if n < 0 {
		d.rest, d.malformed = nil, true
		return
	}
	d.rest = d.rest[n:]
}
