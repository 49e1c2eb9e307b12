package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"
)

// The checksum file records what has been synced to Pebble's files. Pebble cannot know that from the files
// alone, so it treats a bad or missing tail of the WAL or the MANIFEST as a torn write.
//
// The file is updated after each sync and is not synced itself. It therefore never claims too much: it is
// exact after the process was killed, and may lag after a power failure.
//
//	offset 0     sumsMagic; never rewritten
//	offset 4096  a section with the extents of the newest WALs; fits in one sector
//	offset 8192  a section with the extent of the MANIFEST, and number(8) tableSum(4) for each table
//
// A section is length(4) crc(4) payload. An invalid one may be a torn write, and is ignored.
const (
	// sumsName sorts before Pebble's files. A tool that copies a live directory in name order then reads the
	// checksums before the data they describe.
	sumsName  = "000000.sums"
	sumsMagic = "pontoon checksums 1\n"

	walSection      = 4096
	manifestSection = 8192
	sectionHeader   = 8
	extentBytes     = 24
	tableSumBytes   = 12
	maxWALExtents   = (512 - sectionHeader) / extentBytes

	// tableSampleBytes is how much of each end of a table its checksum covers. That identifies the table;
	// Pebble's block checksums protect the rest.
	tableSampleBytes = 16 << 10
)

// extent describes the synced prefix of a WAL or MANIFEST.
type extent struct {
	num    uint64 // Pebble's file number
	length int64
	crc    uint32
	head   uint32 // the first four bytes, which tell a damaged file from another node's
}

func (x *extent) extend(p []byte) {
	if x.length == 0 && len(p) >= 4 {
		x.head = binary.LittleEndian.Uint32(p)
	}
	x.length += int64(len(p))
	x.crc = crc32.Update(x.crc, castagnoli(), p)
}

func (x extent) appendTo(b []byte) []byte {
	le := binary.LittleEndian
	return le.AppendUint32(le.AppendUint32(le.AppendUint64(le.AppendUint64(b, x.num), uint64(x.length)), x.crc), x.head)
}

func decodeExtent(b []byte) extent {
	le := binary.LittleEndian
	return extent{num: le.Uint64(b), length: int64(le.Uint64(b[8:])), crc: le.Uint32(b[16:]), head: le.Uint32(b[20:])}
}

// sums is the content of the checksum file.
type sums struct {
	wals     []extent // oldest first
	manifest extent
	tables   map[uint64]uint32 // tableSum by file number
	partial  bool              // the file or one of its sections was unusable
}

func (s *sums) encodeWALs(b []byte) []byte {
	b = append(b[:0], make([]byte, sectionHeader)...)
	for _, x := range s.wals {
		b = x.appendTo(b)
	}
	return sealSection(b)
}

func (s *sums) encodeManifest() []byte {
	b := s.manifest.appendTo(make([]byte, sectionHeader))
	for num, sum := range s.tables {
		b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(b, num), sum)
	}
	return sealSection(b)
}

func sealSection(b []byte) []byte {
	binary.LittleEndian.PutUint32(b, uint32(len(b)))
	binary.LittleEndian.PutUint32(b[4:], crc32.Checksum(b[sectionHeader:], castagnoli()))
	return b
}

// section returns the payload of the section at an offset of the file, if it is valid.
func section(file []byte, offset int) (payload []byte, ok bool) {
	b := file[min(offset, len(file)):]
	if len(b) < sectionHeader {
		return nil, false
	}
	n := int64(binary.LittleEndian.Uint32(b))
	if n < sectionHeader || n > int64(len(b)) ||
		crc32.Checksum(b[sectionHeader:n], castagnoli()) != binary.LittleEndian.Uint32(b[4:]) {
		return nil, false
	}
	return b[sectionHeader:n], true
}

// readSums reads the checksum file. Directories of earlier releases have none.
func readSums(f vfs.FS, dir string) (*sums, error) {
	s := &sums{tables: map[uint64]uint32{}}
	file, err := readFile(f, f.PathJoin(dir, sumsName))
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, err
	case !bytes.HasPrefix(file, []byte(sumsMagic)):
		return s, &CorruptError{Dir: dir, Cause: fmt.Errorf("%s has an invalid header", sumsName)}
	}
	b, walsOK := section(file, walSection)
	for ; len(b) >= extentBytes; b = b[extentBytes:] {
		s.wals = append(s.wals, decodeExtent(b))
	}
	b, manifestOK := section(file, manifestSection)
	if len(b) >= extentBytes {
		s.manifest = decodeExtent(b)
		for b = b[extentBytes:]; len(b) >= tableSumBytes; b = b[tableSumBytes:] {
			s.tables[binary.LittleEndian.Uint64(b)] = binary.LittleEndian.Uint32(b[8:])
		}
	}
	s.partial = !walsOK || !manifestOK
	return s, nil
}

// tableSum returns a checksum of both ends of a table.
func tableSum(f vfs.FS, path string) (uint32, error) {
	file, err := f.Open(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return 0, err
	}
	h := crc32.New(castagnoli())
	head := min(info.Size(), tableSampleBytes)
	tail := min(info.Size()-head, tableSampleBytes)
	_, err = io.Copy(h, io.MultiReader(io.NewSectionReader(file, 0, head), io.NewSectionReader(file, info.Size()-tail, tail)))
	return h.Sum32(), err
}

// sumsWriter keeps the checksum file up to date.
type sumsWriter struct {
	file vfs.File
	log  *zap.Logger

	// Pebble writes one WAL at a time, from one goroutine, so sums.wals and buf need no lock.
	buf []byte

	// mu orders the writes of the MANIFEST section. Commits never take it.
	mu   sync.Mutex
	sums *sums  // guarded by mu: manifest and tables
	next extent // guarded by mu: a new MANIFEST that is not current yet

	sizes   map[uint64]int64 // guarded by mu: of the tables and blob files, by number; not stored
	deleted int64            // guarded by mu: the sum of the sizes that were removed
}

// newSumsWriter replaces the checksum file with s.
func newSumsWriter(f vfs.FS, dir string, s *sums, log *zap.Logger) (*sumsWriter, error) {
	b := make([]byte, manifestSection)
	copy(b, sumsMagic)
	copy(b[walSection:], s.encodeWALs(nil))
	if err := replaceFile(f, dir, sumsName, bytes.NewReader(append(b, s.encodeManifest()...))); err != nil {
		return nil, err
	}
	file, err := f.OpenReadWrite(f.PathJoin(dir, sumsName), vfs.WriteCategoryUnspecified)
	return &sumsWriter{file: file, log: log, sums: s, sizes: map[uint64]int64{}}, err
}

// write ignores errors, because a lagging file is still correct.
func (w *sumsWriter) write(b []byte, offset int64) {
	if _, err := w.file.WriteAt(b, offset); err != nil {
		w.log.Warn("failed to update the checksum file", zap.Error(err))
	}
}

func (w *sumsWriter) walSynced(x extent) {
	s := w.sums
	if n := len(s.wals); n > 0 && s.wals[n-1].num == x.num {
		s.wals[n-1] = x
	} else {
		s.wals = append(slices.Delete(s.wals, 0, max(n+1-maxWALExtents, 0)), x)
	}
	w.buf = s.encodeWALs(w.buf)
	w.write(w.buf, walSection)
}

func (w *sumsWriter) manifestSynced(x extent) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if x.num != w.sums.manifest.num {
		w.next = x
		return
	}
	w.sums.manifest = x
	w.write(w.sums.encodeManifest(), manifestSection)
}

// manifestSwitched is called once the marker of a new MANIFEST is durable.
func (w *sumsWriter) manifestSwitched() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sums.manifest = w.next
	w.write(w.sums.encodeManifest(), manifestSection)
}

// addTable records a complete, synced table, unless it is known. It reaches the file with the next MANIFEST
// sync. A table that cannot be read now is added by the next Open.
func (w *sumsWriter) addTable(f vfs.FS, path string) {
	num, _ := fileNumber(f.PathBase(path))
	info, statErr := f.Stat(path)
	w.mu.Lock()
	if statErr == nil {
		w.sizes[num] = info.Size()
	}
	_, known := w.sums.tables[num]
	w.mu.Unlock()
	if known {
		return
	}
	if sum, err := tableSum(f, path); err == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.sums.tables[num] = sum
	}
}

func (w *sumsWriter) removeTable(num uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.sums.tables, num)
	w.deleted += w.sizes[num]
	delete(w.sizes, num)
}

// saveTables writes the tables that were added since the last MANIFEST sync.
func (w *sumsWriter) saveTables() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.write(w.sums.encodeManifest(), manifestSection)
}

// close syncs the file, so that it stays exact if the machine loses power after a clean stop.
func (w *sumsWriter) close() error { return errors.Join(w.file.Sync(), w.file.Close()) }

// tableBytes returns the size of the complete tables and blob files on the disk, whether they are live or not.
func (w *sumsWriter) tableBytes() (total int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, size := range w.sizes {
		total += size
	}
	return total
}

// deletedBytes returns the size of the tables and blob files that were deleted since the engine was opened.
func (w *sumsWriter) deletedBytes() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.deleted
}
