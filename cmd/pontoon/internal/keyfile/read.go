package keyfile

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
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

// inputLine is a line as it is read.
type inputLine struct {
	Key         field `json:"key"`
	KeyBase64   field `json:"keyBase64"`
	Value       field `json:"value"`
	ValueBase64 field `json:"valueBase64"`
	Lease       field `json:"lease"`

	// The cluster assigns new ones.
	CreateRevision json.RawMessage `json:"createRevision"`
	ModRevision    json.RawMessage `json:"modRevision"`
	Version        json.RawMessage `json:"version"`
}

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
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&line); err != nil {
		return entry, explainJSON(err)
	}
	if decoder.InputOffset() != int64(len(text)) {
		return entry, errors.New("text after the object: " + expectedFormat)
	}
	if entry.Key, err = eitherForm("key", &line.Key, &line.KeyBase64); err != nil {
		return entry, err
	}
	if len(entry.Key) == 0 {
		return entry, errors.New("the key is empty")
	}
	if entry.Value, err = eitherForm("value", &line.Value, &line.ValueBase64); err != nil {
		return entry, err
	}
	entry.ModRevision, _ = strconv.ParseInt(strings.Trim(string(line.ModRevision), `"`), 10, 64) // only --if-unchanged needs it
	entry.Lease, err = parseLease(&line.Lease)
	return entry, err
}

// explainJSON rewords an error of encoding/json, whose own messages quote the input and name Go types.
func explainJSON(err error) error {
	if name, ok := strings.CutPrefix(err.Error(), "json: unknown field "); ok {
		if slices.Contains([]string{`"header"`, `"create_revision"`, `"mod_revision"`, `"flags"`}, name) {
			return fmt.Errorf("unknown field %s: exports of etcdctl and Consul are in base64, so convert them to the "+
				"fields keyBase64 and valueBase64, as the manual's page on bulk data shows", name)
		}
		return fmt.Errorf("unknown field %s: expected key or keyBase64, value or valueBase64, lease, createRevision, "+
			"modRevision or version", term.Shortened(name, 60))
	}
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Errorf("invalid JSON at byte %d: %s", syntax.Offset, expectedFormat)
	}
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("incomplete JSON: " + expectedFormat)
	}
	return errors.New("not a JSON object: " + expectedFormat)
}

// eitherForm returns a key or a value, which must be in exactly one of its two fields.
func eitherForm(name string, plain, encoded *field) ([]byte, error) {
	text, hasText, err := plain.decode(name)
	if err != nil {
		return nil, err
	}
	base64Text, hasBase64, err := encoded.decode(name + "Base64")
	switch {
	case err != nil:
		return nil, err
	case hasText && hasBase64:
		return nil, fmt.Errorf("both %[1]s and %[1]sBase64 are set: remove one", name)
	case hasText:
		return text, nil
	case !hasBase64:
		return nil, fmt.Errorf("missing %[1]s: expected the field %[1]s or %[1]sBase64", name)
	}
	data, err := base64.StdEncoding.AppendDecode(nil, base64Text)
	if err != nil {
		return nil, fmt.Errorf("invalid %sBase64: expected standard base64 with padding", name)
	}
	return data, nil
}

func parseLease(lease *field) (int64, error) {
	text, _, err := lease.decode("lease")
	if err != nil || len(text) == 0 {
		return 0, err
	}
	id, err := strconv.ParseInt(string(text), 16, 64)
	if err != nil {
		return 0, errors.New("invalid lease: expected an ID in hexadecimal")
	}
	return id, nil
}

// field is a string in a line. With a plain Go string, encoding/json would silently keep the last of two fields, and
// replace a lone surrogate.
type field struct {
	raw         []byte
	occurrences int
}

// UnmarshalJSON implements json.Unmarshaler.
func (f *field) UnmarshalJSON(raw []byte) error {
	f.raw = bytes.Clone(raw)
	f.occurrences++
	return nil
}

// decode returns the string. A null counts as absent.
func (f *field) decode(name string) (text []byte, present bool, _ error) {
	switch {
	case f.occurrences > 1:
		return nil, false, fmt.Errorf("the field %s occurs twice: remove one", name)
	case f.occurrences == 0, string(f.raw) == "null":
		return nil, false, nil
	case f.raw[0] != '"':
		return nil, false, fmt.Errorf("invalid %s: expected a string", name)
	case bytes.IndexByte(f.raw, '\\') < 0:
		return f.raw[1 : len(f.raw)-1], true, nil
	}
	var unescaped string
	if err := json.Unmarshal(f.raw, &unescaped); err != nil {
		return nil, false, explainJSON(err)
	}
	if strings.Contains(unescaped, "\ufffd") && hasLoneSurrogate(f.raw) {
		return nil, false, fmt.Errorf(`invalid %s: it has half of a surrogate pair, such as \ud800; use base64 for binary data`, name)
	}
	return []byte(unescaped), true, nil
}

// escapes matches each escape of a JSON string: a surrogate pair, a lone surrogate, which it captures, or any other.
var escapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)|\\.`)

func hasLoneSurrogate(raw []byte) bool {
	for {
		match := escapes.FindSubmatchIndex(raw)
		if match == nil {
			return false
		}
		if captured := match[2] >= 0; captured {
			return true
		}
		raw = raw[match[1]:]
	}
}
