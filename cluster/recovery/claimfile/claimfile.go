// Package claimfile records, for salvage, the revision up to which each replica of a node is complete. A replica's own
// state shows only its last write, which for an idle range may be years old.
//
// Each start of a node has a file of its own in the engine's directory, so that a start on a restored disk does not
// overwrite what was true before. The file is never synced: an old version is still true, and a torn one is ignored. A
// record in the engine would not do, because an idle node keeps unsynced commits in memory.
package claimfile

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"google.golang.org/protobuf/encoding/protowire"
)

// Claim says that a replica has all writes to Span up to Revision, once it has applied Index and reached Generation.
type Claim struct {
	Range      ids.RangeID
	Generation ids.Generation
	Index      uint64
	Span       ids.Span
	Revision   ids.Revision
	Last       ids.Revision // the replica's newest write at the time
}

// File is what one start of a node has recorded last.
type File struct {
	Incarnation uint64
	// FirstEpoch and LastEpoch are the sequencer's epochs when the file was first and last written.
	FirstEpoch, LastEpoch uint64
	Claims                []Claim // in key order
}

const (
	prefix  = "CLAIMS-" // followed by the incarnation
	version = 1
)

func path(fs vfs.FS, dir string, incarnation uint64) string {
	return fs.PathJoin(dir, prefix+strconv.FormatUint(incarnation, 10))
}

// list returns the incarnations that have a file, in ascending order.
func list(fs vfs.FS, dir string) (out []uint64, err error) {
	names, err := fs.List(dir)
	for _, name := range names {
		number, ok := strings.CutPrefix(name, prefix)
		if n, err := strconv.ParseUint(number, 10, 64); ok && err == nil {
			out = append(out, n)
		}
	}
	slices.Sort(out)
	return out, err
}

// Read returns the intact files in an engine's directory, oldest first.
func Read(fs vfs.FS, dir string) (out []File, err error) {
	all, err := list(fs, dir)
	for _, n := range all {
		in, err := fs.Open(path(fs, dir, n))
		if err != nil {
			return nil, err
		}
		data, err := io.ReadAll(in)
		if err = errors.Join(err, in.Close()); err != nil {
			return nil, err
		}
		if f, ok := decode(data); ok {
			out = append(out, f)
		}
	}
	return out, err
}

// encode returns the length of the content, the content and its checksum. The rest of a longer version may follow.
func (f *File) encode() []byte {
	var b []byte
	add := func(numbers ...uint64) {
		for _, n := range numbers {
			b = protowire.AppendVarint(b, n)
		}
	}
	add(version, f.Incarnation, f.FirstEpoch, f.LastEpoch)
	for _, c := range f.Claims {
		add(uint64(c.Range), uint64(c.Generation), c.Index, uint64(c.Revision), uint64(c.Last))
		b = protowire.AppendBytes(protowire.AppendBytes(b, c.Span.Start), c.Span.End)
	}
	return binary.BigEndian.AppendUint32(protowire.AppendBytes(nil, b), crc32.ChecksumIEEE(b))
}

func decode(data []byte) (f File, ok bool) {
	b, n := protowire.ConsumeBytes(data)
	if n < 0 || len(data) < n+crc32.Size || binary.BigEndian.Uint32(data[n:]) != crc32.ChecksumIEEE(b) {
		return f, false
	}
	ok = true
	skip := func(n int) { b, ok = b[max(n, 0):], ok && n >= 0 }
	number := func() uint64 { v, n := protowire.ConsumeVarint(b); skip(n); return v }
	key := func() []byte { v, n := protowire.ConsumeBytes(b); skip(n); return v }
	if number() != version {
		return f, false
	}
	f = File{Incarnation: number(), FirstEpoch: number(), LastEpoch: number()}
	for ok && len(b) > 0 {
		f.Claims = append(f.Claims, Claim{
			Range: ids.RangeID(number()), Generation: ids.Generation(number()), Index: number(),
			Revision: ids.Revision(number()), Last: ids.Revision(number()), Span: ids.Span{Start: key(), End: key()},
		})
	}
	return f, ok
}
