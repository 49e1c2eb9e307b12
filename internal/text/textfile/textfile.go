// Package textfile reads secrets and certificates as editors and shells save them: in UTF-8 with or without a byte-order
// mark, or in UTF-16 with one, which is what Windows PowerShell writes.
package textfile

import (
	"bytes"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// NewReader removes a leading byte-order mark, and converts UTF-16 to UTF-8. Input without a mark is unchanged.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

// Decode is NewReader for formats that are ASCII, such as PEM. It also removes the marks of concatenated files, each of
// which would hide the block after it.
func Decode(raw []byte) []byte {
	text, _ := io.ReadAll(NewReader(bytes.NewReader(raw))) // invalid UTF-16 is replaced, and left to the format's parser
	return bytes.ReplaceAll(text, []byte("\ufeff"), nil)
}

// Read returns the content of a file after Decode.
func Read(path string) ([]byte, error) {
	raw, err := os.ReadFile(path)
	return Decode(raw), err
}
