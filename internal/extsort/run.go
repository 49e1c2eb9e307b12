package extsort

import (
	"bufio"
	"fmt"
	"io"
	"slices"
)

// run is a file of sorted records. All headers and keys come before all values, so that they can be read alone.
type run struct {
	path                 string
	keyBytes, valueBytes int64 // the sizes of the two sections
}

// A cursor reads the two sections of its run through buffers of these sizes.
const (
	keyBufferBytes   = 32 << 10
	valueBufferBytes = 128 << 10
)

// cursor is a position in a sorted sequence of records.
type cursor struct {
	Record
	// next advances to the next record. It returns false after the last one.
	next func() (bool, error)
}

func (r run) cursor(f io.ReaderAt, withValues bool) *cursor {
	keys := newSection(f, 0, r.keyBytes, keyBufferBytes)
	var values *section
	if withValues {
		values = newSection(f, r.keyBytes, r.valueBytes, valueBufferBytes)
	}
	c := &cursor{}
	read := func() error {
		header, err := keys.read(headerSize)
		if err != nil {
			return err
		}
		var keyLen int
		keyLen, c.ValueLen = lengths(header)
		if c.Key, err = keys.read(keyLen); err == nil && withValues {
			c.Value, err = values.read(c.ValueLen)
		}
		return err
	}
	c.next = func() (bool, error) {
		if keys.left == 0 {
			return false, nil
		}
		if err := read(); err != nil {
			return false, fmt.Errorf("failed to read %s: %w", r.path, err)
		}
		return true, nil
	}
	return c
}

// section reads a part of a file sequentially.
type section struct {
	in     *bufio.Reader
	left   int64
	buffer []byte
}

func newSection(f io.ReaderAt, offset, size int64, bufferSize int) *section {
	return &section{in: bufio.NewReaderSize(io.NewSectionReader(f, offset, size), bufferSize), left: size}
}

// read returns the next n bytes, which are valid until the next call.
func (s *section) read(n int) ([]byte, error) {
	if int64(n) > s.left { // a corrupt length
		return nil, io.ErrUnexpectedEOF
	}
	s.left -= int64(n)
	s.buffer = slices.Grow(s.buffer[:0], n)[:n]
	_, err := io.ReadFull(s.in, s.buffer)
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return s.buffer, err
}
