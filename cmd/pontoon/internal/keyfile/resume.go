package keyfile

import (
	"bufio"
	"bytes"
	"errors"
	"io"
)

// Summary describes the lines of a dump.
type Summary struct {
	Keys, Leased int64
	LastKey      []byte
}

// CopyIntact copies the lines of an interrupted dump, up to the first that a crash has cut short or filled with zeros.
func CopyIntact(dst io.Writer, src io.Reader) (Summary, error) {
	var s Summary
	var last []byte
	lines := bufio.NewReaderSize(src, 256<<10)
	for {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) || bytes.IndexByte(line, 0) >= 0 {
			break
		}
		if err != nil {
			return s, err
		}
		if _, err := dst.Write(line); err != nil {
			return s, err
		}
		last = line
		s.Keys++
		if bytes.Contains(line, []byte(`,"lease":"`)) { // in a key or a value, the quotes would be escaped
			s.Leased++
		}
	}
	if last == nil {
		return s, nil
	}
	kv, err := parseLine(bytes.TrimSpace(last))
	s.LastKey = kv.GetKey()
	return s, err
}
