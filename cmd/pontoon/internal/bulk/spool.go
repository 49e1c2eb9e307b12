package bulk

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
)

// change is a put or a deletion of one key.
type change struct {
	key, value []byte
	guard      int64 // the key's mod revision when it was compared; 0: it was absent
	del        bool
	leased     bool // the key that it deletes has a lease
}

// A spooled change begins with a byte of these flags. Its guard, its two lengths, its key and its value follow.
const (
	flagDelete = 1 << iota
	flagLeased
)

const spoolBufferBytes = 256 << 10

// spool keeps changes in a temporary file. The file has no name, so it disappears however the process ends.
type spool struct {
	f      *os.File
	w      *bufio.Writer
	count  int64
	size   int64
	starts []int64 // the offset of every txnOpsMax-th change, where the spool can be divided
}

// TempError explains a failure of a temporary file.
func TempError(err error) error {
	return fmt.Errorf("failed to use a temporary file: %w; set TMPDIR to a directory with space for twice the data", err)
}

func newSpool() (*spool, error) {
	f, err := os.CreateTemp("", "pontoon-changes-*")
	if err != nil {
		return nil, TempError(err)
	}
	s := &spool{f: f, w: bufio.NewWriterSize(f, spoolBufferBytes)}
	if err := os.Remove(f.Name()); err != nil {
		s.close()
		return nil, TempError(err)
	}
	return s, nil
}

func (s *spool) close() { _ = s.f.Close() }

func (s *spool) add(ch change) error {
	if s.count%txnOpsMax == 0 {
		s.starts = append(s.starts, s.size)
	}
	s.count++
	var flags byte
	if ch.del {
		flags |= flagDelete
	}
	if ch.leased {
		flags |= flagLeased
	}
	head := append(s.w.AvailableBuffer(), flags)
	head = binary.AppendUvarint(head, uint64(ch.guard))
	head = binary.AppendUvarint(head, uint64(len(ch.key)))
	head = binary.AppendUvarint(head, uint64(len(ch.value)))
	for _, part := range [...][]byte{head, ch.key, ch.value} {
		if _, err := s.w.Write(part); err != nil {
			return TempError(err)
		}
		s.size += int64(len(part))
	}
	return nil
}

// flush must follow the last add.
func (s *spool) flush() error {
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

// divide returns up to n parts with about the same number of changes.
func (s *spool) divide(n int) []spoolPart {
	parts := make([]spoolPart, min(n, len(s.starts)))
	to := s.size
	for i := len(parts) - 1; i >= 0; i-- {
		from := s.starts[i*len(s.starts)/len(parts)]
		parts[i] = spoolPart{f: s.f, from: from, to: to}
		to = from
	}
	return parts
}

// each calls fn for each change in order, and stops at its first error. fn may keep the change.
func (p spoolPart) each(fn func(change) error) error {
	r := bufio.NewReaderSize(io.NewSectionReader(p.f, p.from, p.to-p.from), spoolBufferBytes)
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

func readChange(r *bufio.Reader) (change, error) {
	flags, err := r.ReadByte()
	if err != nil {
		return change{}, err
	}
	var guard, keyLen, valueLen uint64
	for _, number := range [...]*uint64{&guard, &keyLen, &valueLen} {
		if *number, err = binary.ReadUvarint(r); err != nil {
			return change{}, err
		}
	}
	data := make([]byte, keyLen+valueLen)
	if _, err := io.ReadFull(r, data); err != nil {
		return change{}, err
	}
	return change{
		key: data[:keyLen], value: data[keyLen:], guard: int64(guard),
		del: flags&flagDelete != 0, leased: flags&flagLeased != 0,
	}, nil
}
