package keyfile

import (
	"bufio"
	"bytes"
	"encoding/base64"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/textfile"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// lineBytesMax has room for a value of 10 MiB, the largest that etcd recommends, even if each byte is escaped.
const lineBytesMax = 80 << 20

// LineError is a fault in a file. It never quotes a value, which may be a secret.
type LineError struct {
	Line int64
	Err  error
}

func (e *LineError) Error() string { return fmt.Sprintf("line %d: %v", e.Line, e.Err) }

// read calls fn for each line that is not blank, and stops at the first error.
func read(r io.Reader, fn func(line int64, entry *mvccpb.KeyValue) error) error {
	lines := bufio.NewScanner(textfile.NewReader(r))
	lines.Buffer(make([]byte, 256<<10), lineBytesMax)
	lines.Split(splitLines())
	number := int64(1)
	for ; lines.Scan(); number++ {
		text := bytes.TrimPrefix(lines.Bytes(), []byte("\ufeff")) // concatenated files have a byte-order mark each
		text = bytes.TrimSpace(text)
		if len(text) == 0 {
			continue
		}
		entry, err := parseLine(text)
		if err != nil && lines.Err() != nil {
			break // the line was cut short by a failed read
		}
		if err != nil {
			return &LineError{number, err}
		}
		if err := fn(number, entry); err != nil {
			return err
		}
	}
	if errors.Is(lines.Err(), bufio.ErrTooLong) {
		return &LineError{number, fmt.Errorf("longer than %d MiB: %s", lineBytesMax>>20, expectedFormat)}
	}
	return lines.Err()
}

// splitLines returns bufio.ScanLines without its quadratic cost: that searches a long line from its start after each read.
func splitLines() bufio.SplitFunc {
	searched := 0
	return func(data []byte, atEOF bool) (advance int, line []byte, err error) {
		if !atEOF && bytes.IndexByte(data[searched:], '\n') < 0 {
			searched = len(data)
			return 0, nil, nil
		}
		searched = 0
		return bufio.ScanLines(data, atEOF)
	}
}

const expectedFormat = `expected one object such as {"key":"/a","value":"1"} on each line, as from pontoon keys dump or jq -c`

// inputLine is a line as it is read. A null counts as an absent field.
type inputLine struct {
	Key         *string `json:"key"`
	KeyBase64   *string `json:"keyBase64"`
	Value       *string `json:"value"`
	ValueBase64 *string `json:"valueBase64"`
	Lease       string  `json:"lease"`

	// The cluster assigns new ones.
	CreateRevision jsontext.Value `json:"createRevision"`
	ModRevision    jsontext.Value `json:"modRevision"`
	Version        jsontext.Value `json:"version"`
}

// lineOptions ignore the case of names, but not underscores. etcdctl's mod_revision must stay unknown, because it shows
// that the keys and values are in base64.
var lineOptions = json.JoinOptions(
	json.RejectUnknownMembers(true), json.MatchCaseInsensitiveNames(true), jsonv1.MatchCaseSensitiveDelimiter(true))

// compressedStarts are the first bytes of files from gzip, zstd, xz, bzip2 and zip.
var compressedStarts = []string{"\x1f\x8b", "\x28\xb5\x2f\xfd", "\xfd7zXZ", "BZh", "PK\x03\x04"}

func parseLine(text []byte) (entry *mvccpb.KeyValue, err error) {
	entry = &mvccpb.KeyValue{}
	if slices.ContainsFunc(compressedStarts, func(start string) bool { return bytes.HasPrefix(text, []byte(start)) }) {
		return entry, errors.New("the file is compressed: unpack it, as in gunzip -c FILE | pontoon keys load PREFIX - --yes")
	}
	if string(text) == incompleteMark {
		return entry, errors.New("the dump has failed here, so it may lack keys: dump them again")
	}
	if !utf8.Valid(text) {
		return entry, errors.New("invalid UTF-8: save the file as UTF-8, and put binary data into keyBase64 or valueBase64")
	}
	var line inputLine
	if err := json.Unmarshal(text, &line, lineOptions); err != nil {
		return entry, explainJSON(err)
	}
	if entry.Key, err = eitherForm("key", line.Key, line.KeyBase64); err != nil {
		return entry, err
	}
	if len(entry.Key) == 0 {
		return entry, errors.New("the key is empty")
	}
	if entry.Value, err = eitherForm("value", line.Value, line.ValueBase64); err != nil {
		return entry, err
	}
	entry.ModRevision, _ = strconv.ParseInt(strings.Trim(string(line.ModRevision), `"`), 10, 64) // only --if-unchanged needs it
	entry.Lease, err = parseLease(line.Lease)
	return entry, err
}

// explainJSON rewords an error of the parser, whose own messages quote the input and name Go types.
func explainJSON(err error) error {
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return explainSyntax(syntax)
	}
	mismatch, ok := errors.AsType[*json.SemanticError](err)
	if !ok || mismatch.JSONPointer == "" {
		return errors.New("not a JSON object: " + expectedFormat)
	}
	name := fieldAt(mismatch.JSONPointer)
	switch {
	case !errors.Is(err, json.ErrUnknownName):
		return fmt.Errorf("invalid %s: expected a string", name)
	case slices.Contains([]string{"header", "create_revision", "mod_revision", "flags"}, name):
		return fmt.Errorf("unknown field %q: exports of etcdctl and Consul are in base64, so convert them to the "+
			"fields keyBase64 and valueBase64, as the manual's page on bulk data shows", name)
	}
	return fmt.Errorf("unknown field %q: expected key or keyBase64, value or valueBase64, lease, createRevision, "+
		"modRevision or version", name)
}

func explainSyntax(err *jsontext.SyntacticError) error {
	cause := fmt.Sprint(err.Err) // only the text distinguishes some errors
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return errors.New("incomplete JSON: " + expectedFormat)
	case errors.Is(err, jsontext.ErrDuplicateName):
		return fmt.Errorf("the field %q occurs twice: remove one", fieldAt(err.JSONPointer))
	case strings.HasPrefix(cause, "invalid surrogate pair"):
		return fmt.Errorf(`half of a surrogate pair, such as \ud800, at byte %d: use base64 for binary data`, err.ByteOffset+1)
	case strings.HasSuffix(cause, "after top-level value"):
		return errors.New("text after the object: " + expectedFormat)
	}
	return fmt.Errorf("invalid JSON at byte %d: %s", err.ByteOffset+1, expectedFormat)
}

// fieldAt returns the name of a field for a message.
func fieldAt(p jsontext.Pointer) string {
	const widthMax = 60
	return term.Shortened(p.LastToken(), widthMax)
}

// eitherForm returns a key or a value, which must be in exactly one of its two fields.
func eitherForm(name string, plain, encoded *string) ([]byte, error) {
	switch {
	case plain != nil && encoded != nil:
		return nil, fmt.Errorf("both %[1]s and %[1]sBase64 are set: remove one", name)
	case plain != nil:
		return []byte(*plain), nil
	case encoded == nil:
		return nil, fmt.Errorf("missing %[1]s: expected the field %[1]s or %[1]sBase64", name)
	}
	data, err := base64.StdEncoding.DecodeString(*encoded)
	if err != nil {
		return nil, fmt.Errorf("invalid %sBase64: expected standard base64 with padding", name)
	}
	return data, nil
}

func parseLease(text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	id, err := strconv.ParseInt(text, 16, 64)
	if err != nil {
		return 0, errors.New("invalid lease: expected an ID in hexadecimal")
	}
	return id, nil
}
