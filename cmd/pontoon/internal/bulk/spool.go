package bulk

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/extsort"
)

// change is a put or a deletion of one key.
type change struct {
	key, value []byte
	guard      int64 // the key's mod revision when it was compared; 0: it was absent
	rank       int64 // the key's mod revision in the source, if the order is kept; otherwise 0
	del        bool
	leased     bool // the key that it deletes has a lease
}

func (ch change) creates() bool { return !ch.del && ch.guard == 0 }

// A spooled change begins with a byte of these flags. Its guard, its rank, its two lengths, its key and its value follow.
const (
	flagDelete = 1 << iota
	flagLeased
)

const spoolBufferBytes = 256 << 10

func (ch change) appendHead(head []byte) []byte {
	var flags byte
	if ch.del {
		flags |= flagDelete
	}
	if ch.leased {
		flags |= flagLeased
	}
	head = append(head, flags)
	for _, number := range [...]int64{ch.guard, ch.rank, int64(len(ch.key)), int64(len(ch.value))} {
		head = binary.AppendUvarint(head, uint64(number))
	}
	return head
}

func (ch change) spooledBytes() int64 {
	var head [1 + 4*binary.MaxVarintLen64]byte
	return int64(len(ch.appendHead(head[:0])) + len(ch.key) + len(ch.value))
}

// TempError explains a failure of a temporary file.
func TempError(err error) error {
	return fmt.Errorf("failed to use a temporary file: %w; set TMPDIR to a directory with space for three times the data", err)
}

// createTemp returns a file without a name, so it disappears however the process ends.
func createTemp() (*os.File, error) {
	f, err := os.CreateTemp("", "pontoon-changes-*")
	if err != nil {
		return nil, TempError(err)
	}
	if err := os.Remove(f.Name()); err != nil {
		_ = f.Close()
		return nil, TempError(err)
	}
	return f, nil
}

// Sorter sorts records in a temporary directory, so it must be closed.
type Sorter struct {
	*extsort.Sorter
	dir string
}

// NewSorter returns an empty Sorter.
func NewSorter() (*Sorter, error) {
	const runBytes = 24 << 20 // of each of two buffers; smaller ones would need more memory for the merge
	dir, err := os.MkdirTemp("", "pontoon-sort-*")
	if err != nil {
		return nil, TempError(err)
	}
	return &Sorter{extsort.New(extsort.Config{FS: vfs.Default, Dir: dir, RunBytes: runBytes, Background: true}), dir}, nil
}

// Close removes the directory.
func (s *Sorter) Close() {
	s.Sorter.Close()
	_ = os.RemoveAll(s.dir)
}

// spool keeps changes in a temporary file, which the first one creates. Its zero value is empty.
type spool struct {
	f     *os.File
	w     *bufio.Writer
	count int64
	size  int64
}

func (s *spool) close() { _ = s.f.Close() }

func (s *spool) add(ch change) (err error) {
	if s.f == nil {
		if s.f, err = createTemp(); err != nil {
			return err
		}
		s.w = bufio.NewWriterSize(s.f, spoolBufferBytes)
	}
	s.count++
	for _, part := range [...][]byte{ch.appendHead(s.w.AvailableBuffer()), ch.key, ch.value} {
		if _, err := s.w.Write(part); err != nil {
			return TempError(err)
		}
		s.size += int64(len(part))
	}
	return nil
}

// flush must follow the last add.
func (s *spool) flush() error {
	if s.w == nil {
		return nil
	}
	if err := s.w.Flush(); err != nil {
		return TempError(err)
	}
	return nil
}

// spoolPart is a sequence of whole changes in a spool. Different parts can be read concurrently.
type spoolPart struct {
	f        io.ReaderAt
	from, to int64
}

func (s *spool) all() spoolPart { return spoolPart{f: s.f, to: s.size} }

// each calls fn for each change in order, and stops at its first error. fn may keep the change.
func (p spoolPart) each(fn func(change) error) error {
	size := p.to - p.from
	r := bufio.NewReaderSize(io.NewSectionReader(p.f, p.from, size), int(min(size, spoolBufferBytes)))
	for {
		if _, err := r.Peek(1); errors.Is(err, io.EOF) {
			return nil
		}
		ch, err := readChange(r)
		if err != nil {
			return TempError(err)
		}
		if err := fn(ch); err != nil {
			return err
		}
	}
}

// inBatches calls fn with the keys of up to size changes at a time. If the server rejects a batch, it tries its halves.
func (p spoolPart) inBatches(size int, fn func([]change) error) error {
	var batch []change
	err := p.each(func(ch change) error {
		batch = append(batch, change{key: slices.Clone(ch.key)})
		if len(batch) < size {
			return nil
		}
		full := batch
		batch = nil
		return halving(full, fn)
	})
	if err != nil || len(batch) == 0 {
		return err
	}
	return halving(batch, fn)
}

func halving(batch []change, fn func([]change) error) error {
	if err := fn(batch); !isRejected(err) || len(batch) == 1 {
		return err
	}
	half := len(batch) / 2
	if err := halving(batch[:half], fn); err != nil {
		return err
	}
	return halving(batch[half:], fn)
}

func readChange(r *bufio.Reader) (change, error) {
	flags, err := r.ReadByte()
	if err != nil {
		return change{}, err
	}
	var guard, rank, keyLen, valueLen uint64
	for _, number := range [...]*uint64{&guard, &rank, &keyLen, &valueLen} {
		if *number, err = binary.ReadUvarint(r); err != nil {
			return change{}, err
		}
	}
	data := make([]byte, keyLen+valueLen)
	if _, err := io.ReadFull(r, data); err != nil {
		return change{}, err
	}
	return change{
		key: data[:keyLen], value: data[keyLen:], guard: int64(guard), rank: int64(rank),
		del: flags&flagDelete != 0, leased: flags&flagLeased != 0,
	}, nil
}
