package etcdfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"io"
	"slices"
)

// File is an etcd database file that is read. The reader trusts nothing in it, and names the page that is
// damaged.
type File struct {
	in       io.ReaderAt
	size     int64
	pageSize int
	root     uint64
	pages    uint64
	buckets  map[string]bucket
	// mayRepeat says that Pontoon wrote the file, and nothing has changed it since. Releases up to 0.7.0 could write
	// a version twice, if a replica failed in the middle of a read.
	mayRepeat bool
	repeats   bool // such a version was skipped

	ahead   []byte // pages that were read before they were needed
	aheadAt int64
	next    int64 // end of the last page that was read
}

// bucket is where a bucket's tree begins. Small buckets have no pages of their own.
type bucket struct {
	root   uint64
	inline []byte
}

// DamagedError says that a file is no etcd database, or a damaged one.
type DamagedError struct{ Problem string }

func (e *DamagedError) Error() string { return e.Problem }

// ErrForeign is the DamagedError of a file in another format, which may well be a good snapshot in a zip or gzip file.
var ErrForeign error = &DamagedError{"not an etcd database"}

// ForeignRemedy is the advice for a snapshot file that fails with ErrForeign.
const ForeignRemedy = "if it is compressed or archived, unpack it first; otherwise use a file from `etcdctl snapshot save`"

func damaged(format string, args ...any) error { return &DamagedError{fmt.Sprintf(format, args...)} }

const (
	// pageSizeMin and pageSizeMax are the bounds of what an operating system may have. etcd takes its.
	pageSizeMin = 1 << 10
	pageSizeMax = 64 << 10
	// readAheadBytes are read at once if pages are asked for in the order of the file.
	readAheadBytes = 256 << 10
	// depthMax bounds the depth of a tree. Two children on each page are enough for 2^64 pages.
	depthMax = 64
)

// Open reads the meta pages and the list of buckets.
func Open(in io.ReaderAt, size int64) (*File, error) {
	f := &File{in: in, size: size, buckets: map[string]bucket{}}
	if err := f.readMeta(); err != nil {
		return nil, err
	}
	if need := int64(f.pages) * int64(f.pageSize); need > size {
		return nil, damaged("the file is truncated: it has %d bytes, expected %d", size, need)
	}
	err := f.walk(bucket{root: f.root}, func(flags uint32, key, value []byte) error {
		if flags != bucketFlag && flags != flagsOf(string(key)) || len(value) < 16 {
			return damaged("invalid record %q in the bucket list", key)
		}
		b := bucket{root: binary.LittleEndian.Uint64(value)}
		if b.root == 0 {
			b.inline = slices.Clone(value[16:])
		}
		f.buckets[string(key)] = b
		return nil
	})
	if err != nil {
		return nil, err
	}
	if _, ok := f.buckets[KeyBucket]; !ok {
		return nil, damaged("it is a bbolt file without etcd's buckets")
	}
	return f, nil
}

// readMeta finds the newer of the two meta pages that are whole. The second one begins where the first page
// ends, so if the first one is damaged, every page size is tried.
func (f *File) readMeta() error {
	head := make([]byte, pageSizeMax+pageHeaderSize+metaSize)
	n, err := f.in.ReadAt(head, 0)
	if err != nil && err != io.EOF {
		return err
	}
	head = head[:n]
	newest, found, magics := uint64(0), false, false
	try := func(at int) {
		if at+pageHeaderSize+metaSize > len(head) {
			return
		}
		m := head[at+pageHeaderSize:][:metaSize]
		if at > 0 && validMeta(m) && int(binary.LittleEndian.Uint32(m[8:])) != at {
			return // not the second page, but a database that begins here, as in a tar file
		}
		magics = magics || binary.LittleEndian.Uint32(m) == magic
		transaction := binary.LittleEndian.Uint64(m[48:])
		if !validMeta(m) || found && transaction < newest {
			return
		}
		newest, found = transaction, true
		f.pageSize = int(binary.LittleEndian.Uint32(m[8:]))
		f.root, f.pages = binary.LittleEndian.Uint64(m[16:]), binary.LittleEndian.Uint64(m[40:])
	}
	try(0)
	if found {
		try(f.pageSize)
	}
	for at := pageSizeMin; at <= pageSizeMax && !found; at *= 2 {
		try(at)
	}
	switch {
	case !found && magics:
		return damaged("the meta pages are corrupt")
	case !found:
		return ErrForeign
	case f.pages > uint64(1)<<50/uint64(f.pageSize):
		return damaged("invalid page count %d", f.pages)
	}
	f.mayRepeat = newest <= 1 // bbolt's first write is transaction 2
	return nil
}

func validMeta(m []byte) bool {
	sum := fnv.New64a()
	_, _ = sum.Write(m[:metaSize-8])
	pageSize := binary.LittleEndian.Uint32(m[8:])
	return binary.LittleEndian.Uint32(m) == magic && binary.LittleEndian.Uint32(m[4:]) == formatVersion &&
		sum.Sum64() == binary.LittleEndian.Uint64(m[metaSize-8:]) &&
		pageSize >= pageSizeMin && pageSize <= pageSizeMax && pageSize&(pageSize-1) == 0
}

// Repeats reports whether a read so far has skipped a record that equals the previous one. Pontoon 0.7.0 and earlier
// could write such files, which neither they nor etcd restore.
func (f *File) Repeats() bool { return f.repeats }

// walk calls fn for each record of a bucket, in the order of keys. Key and value are valid only during the
// call.
func (f *File) walk(b bucket, fn func(flags uint32, key, value []byte) error) error {
	w := walker{f: f, fn: fn}
	if b.root == 0 {
		return w.page(b.inline, 0, 0)
	}
	return w.tree(b.root, 0)
}

// walker goes through a tree. Keys have to rise, which also ends a tree that contains itself.
type walker struct {
	f       *File
	fn      func(flags uint32, key, value []byte) error
	buffers [depthMax][]byte
	keys    ascending
	value   []byte // of the last record, if the file may repeat it
	visited uint64
}

func (w *walker) tree(id uint64, depth int) error {
	if w.visited++; depth == depthMax || w.visited > w.f.pages {
		return damaged("page %d: tree too deep", id)
	}
	p, err := w.f.page(id, &w.buffers[depth])
	if err != nil {
		return err
	}
	return w.page(p, id, depth)
}

// page goes through the elements of a page.
func (w *walker) page(p []byte, id uint64, depth int) error {
	if len(p) < pageHeaderSize {
		return damaged("page %d: truncated page", id)
	}
	kind, n := binary.LittleEndian.Uint16(p[8:]), int(binary.LittleEndian.Uint16(p[10:]))
	if kind != leafPage && kind != branchPage || pageHeaderSize+n*elementSize > len(p) {
		return damaged("page %d: invalid type %#x with %d elements", id, kind, n)
	}
	for i := range n {
		at := pageHeaderSize + i*elementSize
		e := p[at:][:elementSize]
		if kind == branchPage {
			if err := w.tree(binary.LittleEndian.Uint64(e[8:]), depth+1); err != nil {
				return err
			}
			continue
		}
		from := uint64(at) + uint64(binary.LittleEndian.Uint32(e[4:]))
		mid := from + uint64(binary.LittleEndian.Uint32(e[8:]))
		to := mid + uint64(binary.LittleEndian.Uint32(e[12:]))
		if to > uint64(len(p)) {
			return damaged("page %d: record %d extends past the page", id, i)
		}
		key, value := p[from:mid], p[mid:to]
		if !w.keys.add(key) {
			if !w.isRepeat(key, value) {
				return damaged("page %d: record %d is out of order", id, i)
			}
			w.f.repeats = true
			continue
		}
		if w.f.mayRepeat {
			w.value = append(w.value[:0], value...)
		}
		if err := w.fn(binary.LittleEndian.Uint32(e), key, value); err != nil {
			return err
		}
	}
	return nil
}

// isRepeat reports whether a record is a copy of the previous one. The file is sorted, so copies are adjacent.
func (w *walker) isRepeat(key, value []byte) bool {
	return w.f.mayRepeat && bytes.Equal(key, w.keys.last) && bytes.Equal(value, w.value)
}

// page reads a page with its further pages, into a buffer that it may replace.
func (f *File) page(id uint64, buffer *[]byte) ([]byte, error) {
	if id < 2 || id >= f.pages {
		return nil, damaged("page %d: out of range", id)
	}
	p, err := f.read(int64(id)*int64(f.pageSize), f.pageSize, buffer)
	if err != nil {
		return nil, err
	}
	if of := binary.LittleEndian.Uint64(p); of != id {
		return nil, damaged("page %d: header has page number %d", id, of)
	}
	further := uint64(binary.LittleEndian.Uint32(p[12:]))
	if further == 0 {
		return p, nil
	}
	if further >= f.pages-id {
		return nil, damaged("page %d: invalid overflow count %d", id, further)
	}
	return f.read(int64(id)*int64(f.pageSize), int(further+1)*f.pageSize, buffer)
}

// read returns n bytes of the file. After two reads in order it reads ahead.
func (f *File) read(at int64, n int, buffer *[]byte) ([]byte, error) {
	*buffer = slices.Grow((*buffer)[:0], n)[:n]
	b := *buffer
	if at >= f.aheadAt && at+int64(n) <= f.aheadAt+int64(len(f.ahead)) {
		copy(b, f.ahead[at-f.aheadAt:])
		f.next = at + int64(n)
		return b, nil
	}
	if at == f.next && n < readAheadBytes {
		f.ahead = slices.Grow(f.ahead[:0], readAheadBytes)[:min(readAheadBytes, f.size-at)]
		f.aheadAt = at
		if err := readFull(f.in, f.ahead, at); err != nil {
			f.ahead = f.ahead[:0]
			return nil, err
		}
		copy(b, f.ahead)
	} else if err := readFull(f.in, b, at); err != nil {
		return nil, err
	}
	f.next = at + int64(n)
	return b, nil
}

// readFull fills b. A reader may return io.EOF together with the last byte.
func readFull(in io.ReaderAt, b []byte, at int64) error {
	n, err := in.ReadAt(b, at)
	switch {
	case n == len(b):
		return nil
	case err == io.EOF:
		return damaged("the file ends at byte %d, in the middle of a page", at+int64(n))
	}
	return fmt.Errorf("failed to read at byte %d: %w", at, err)
}
