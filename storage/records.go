package storage

import (
	"bufio"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"

	"github.com/cockroachdb/pebble/v2/record"
)

// The WAL and the MANIFEST consist of blocks, which hold chunks; see Pebble's package record. A chunk header
// is crc(4) length(2) type(1). In a WAL it continues with the file number(4), and then, except in the first
// WAL of an engine, with the offset up to which the file was synced when the chunk was written(8).
const (
	recordBlockBytes = 32 << 10
	sectorBytes      = 512
)

// chunkFormat has the size of a header, and the type of a chunk that is a whole record. The next three types
// are the first, a middle and the last chunk of a longer record.
type chunkFormat struct {
	header int
	full   byte
}

var (
	manifestChunks = chunkFormat{header: 7, full: 1}
	firstWALChunks = chunkFormat{header: 11, full: 5}
	walChunks      = chunkFormat{header: 19, full: 9}
)

func (f chunkFormat) has(kind byte) bool { return kind >= f.full && kind <= f.full+3 }

// chunkScan looks for the first invalid chunk of a file, and for proof that it had been synced. This covers
// what the checksum file does not: directories of earlier releases, and the last writes before a power
// failure. Pebble has a similar search for the WAL, but it skips the rest of the invalid chunk's block.
type chunkScan struct {
	format chunkFormat
	num    uint64 // of a WAL
	// unlisted says that the checksum file does not cover the WAL at all.
	unlisted bool

	valid  int64 // length of the valid prefix
	broken bool  // something else follows that prefix
	whole  bool  // the first invalid chunk has no sector that was left unwritten
	synced bool  // a later chunk proves that it is not a torn write
}

func (s *chunkScan) run(r io.Reader) error {
	block := make([]byte, recordBlockBytes)
	for offset := int64(0); !s.synced; offset += recordBlockBytes {
		n, err := io.ReadFull(r, block)
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		s.scanBlock(block[:n], offset)
		if err != nil {
			break
		}
	}
	return nil
}

func (s *chunkScan) scanBlock(b []byte, offset int64) {
	if offset == 0 && s.format == walChunks && len(b) > 6 && firstWALChunks.has(b[6]) {
		s.format = firstWALChunks
	}
	le := binary.LittleEndian
	for len(b) >= s.format.header { // less is padding
		size, kind := s.format.header+int(le.Uint16(b[4:])), b[6]
		if !s.format.has(kind) || size > len(b) {
			s.broken = true
			return
		}
		foreign := s.format != manifestChunks && le.Uint32(b[7:]) != uint32(s.num)
		switch {
		case foreign || le.Uint32(b) != chunkSum(b[6:size]):
			s.whole = !s.broken && !foreign && hasAllSectors(b[:size], offset)
			s.broken = true
		case !s.broken:
			s.valid = offset + int64(size)
		default:
			s.synced = s.synced || s.proves(b)
		}
		b, offset = b[size:], offset+int64(size)
	}
}

// proves reports whether a valid chunk shows that the first invalid one before it is not a torn write.
func (s *chunkScan) proves(chunk []byte) bool {
	switch s.format {
	case manifestChunks: // Pebble syncs each record before it starts the next
		return chunk[6] <= s.format.full+1
	case walChunks: // the invalid chunk may start after the padding of a block
		return binary.LittleEndian.Uint64(chunk[11:]) > uint64(s.valid)+uint64(s.format.header)
	}
	// This relies on the file system more than the other proofs do, so it is the last resort.
	return s.unlisted && s.whole
}

// hasAllSectors reports whether no sector of a chunk ends with a zero. The first WAL is never a reused file,
// so a sector that a power failure left unwritten would.
func hasAllSectors(chunk []byte, offset int64) bool {
	for i := sectorBytes - 1 - int(offset%sectorBytes); i < len(chunk); i += sectorBytes {
		if chunk[i] == 0 {
			return false
		}
	}
	return true
}

// chunkSum is the masked CRC of the LevelDB log format.
func chunkSum(b []byte) uint32 {
	c := crc32.Checksum(b, castagnoli())
	return (c>>15 | c<<17) + 0xa282ead8
}

// These tags start a MANIFEST record, in this order, if it has the fields.
const (
	tagComparer = 1
	tagFirstWAL = 2
)

// firstLiveWAL returns the number of the oldest WAL that Pebble replays, according to a MANIFEST. Pebble does
// not export its decoder.
func firstLiveWAL(manifest io.Reader) (first uint64, err error) {
	records := record.NewReader(manifest, 0)
	edit := bufio.NewReader(nil)
	for {
		r, err := records.Next()
		num := uint64(0)
		if err == nil {
			edit.Reset(r)
			num, err = editFirstWAL(edit)
		}
		switch {
		case err == nil:
			first = max(first, num)
		case isIOError(err):
			return 0, err
		default: // the end, or a torn record
			return first, nil
		}
	}
}

// editFirstWAL reads one record to its end. It returns 0 if the record does not change the first live WAL.
func editFirstWAL(r *bufio.Reader) (num uint64, err error) {
	tag, err := binary.ReadUvarint(r)
	if err == nil && tag == tagComparer {
		var n uint64
		if n, err = binary.ReadUvarint(r); err == nil {
			_, err = r.Discard(int(n))
		}
		if err == nil {
			tag, err = binary.ReadUvarint(r)
		}
	}
	if err == nil && tag == tagFirstWAL {
		num, err = binary.ReadUvarint(r)
	}
	if err == nil {
		_, err = r.WriteTo(io.Discard)
	}
	return num, err
}
