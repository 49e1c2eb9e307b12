package keyfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/text/encoding/unicode"
)

// load returns the values of a file. Those of leased keys begin with "leased ".
func load(r io.Reader) (map[string]string, error) {
	values := map[string]string{}
	last := ""
	return values, Sorted(r, func(*mvccpb.KeyValue) error { return nil })(func(e *mvccpb.KeyValue) error {
		if string(e.Key) <= last {
			return fmt.Errorf("%q follows %q", e.Key, last)
		}
		last = string(e.Key)
		values[last] = string(e.Value)
		if e.Lease != 0 {
			values[last] = "leased " + string(e.Value)
		}
		return nil
	})
}

func TestRoundTrip(t *testing.T) {
	pieces := []string{"a", "/", `"`, `\`, `\ud800`, "\n", "\r", "\x00", "\x7f", "\xff", "\xed\xa0\x80", "é", "😀", "\ufffd", "\ufeff", "\u2028", " ", "<"}
	for seed := range longtest.Seeds(longtest.Pick[uint64](5, 200)) {
		r := rand.New(rand.NewPCG(seed, 0))
		random := func(least int) (text []byte) {
			for range least + r.IntN(6) {
				text = append(text, pieces[r.IntN(len(pieces))]...)
			}
			return text
		}
		var file bytes.Buffer
		w, want := NewWriter(&file), map[string]string{}
		for range 500 {
			kv := &mvccpb.KeyValue{Key: random(1), Value: random(0)}
			if _, ok := want[string(kv.Key)]; ok {
				continue
			}
			want[string(kv.Key)] = string(kv.Value)
			if r.IntN(10) == 0 {
				kv.Lease = int64(r.Uint64())
				want[string(kv.Key)] = "leased " + string(kv.Value)
			}
			if err := w.Write(kv); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := load(&file); err != nil || !maps.Equal(got, want) {
			t.Fatalf("seed %d: got %d of %d keys: %v", seed, len(got), len(want), err)
		}
	}
}

func TestFormat(t *testing.T) {
	var file strings.Builder
	w := NewWriter(&file)
	err := errors.Join(
		w.Write(&mvccpb.KeyValue{Key: []byte("/é<"), CreateRevision: 5, ModRevision: 9, Version: 2}),
		w.Write(&mvccpb.KeyValue{Key: []byte("/b\xff"), Value: []byte("\x00\x01\xfe"), Lease: 0x694d, CreateRevision: 7, ModRevision: 7, Version: 1}),
	)
	want := `{"key":"/é<","value":"","createRevision":5,"modRevision":9,"version":2}
{"keyBase64":"L2L/","valueBase64":"AAH+","lease":"000000000000694d","createRevision":7,"modRevision":7,"version":1}
`
	if err != nil || file.String() != want {
		t.Errorf("%v:\n%s", err, file.String())
	}
}

func TestFormsOfOneFile(t *testing.T) {
	const first, second = `{"key":"b","value":"é😀"}`, `{"keyBase64":"YQ==","value":""}`
	const clean = first + "\n" + second + "\n"
	utf16 := func(order unicode.Endianness) string {
		text, _ := unicode.UTF16(order, unicode.UseBOM).NewEncoder().String(strings.ReplaceAll(clean, "\n", "\r\n"))
		return text
	}
	for name, file := range map[string]string{
		"clean":            clean,
		"CRLF":             strings.ReplaceAll(clean, "\n", "\r\n"),
		"blank lines":      "\n" + first + "\n \t\r\n\n  " + second + " \n\n",
		"no last newline":  first + "\n" + second,
		"byte-order marks": "\ufeff" + first + "\n\ufeff" + second,
		"UTF-16LE":         utf16(unicode.LittleEndian),
		"UTF-16BE":         utf16(unicode.BigEndian),
		"capitals":         `{"Key":"b","VALUE":"é😀"}` + "\n" + second,
		"other encoder":    `{ "value": "\u00e9\ud83d\ude00", "key": "b", "version": "2", "lease": null, "keyBase64": null }` + "\n" + second,
	} {
		if got, err := load(strings.NewReader(file)); err != nil || !maps.Equal(got, map[string]string{"a": "", "b": "é😀"}) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestInvalidLines(t *testing.T) {
	for line, want := range map[string]string{
		`{"key":"k","value":"secret"`:                     "incomplete JSON",
		`{"key":"k","value":secret}`:                      "invalid JSON",
		`["secret"]`:                                      "not a JSON object",
		`null`:                                            "missing key",
		`{"key":"k","value":"secret"},`:                   "text after",
		`{"key":"k","value":"secret","ttl":5}`:            `unknown field "ttl"`,
		`{"key":"aw==","value":"secret","flags":0}`:       "keyBase64 and valueBase64",
		`{"key":"aw==","value":"","mod_revision":2}`:      "keyBase64 and valueBase64",
		`{"key":"k","value":"secret","Value":"2"}`:        "twice",
		"\x1f\x8b\x08secret":                              "unpack",
		`{"value":"secret"}`:                              "missing key",
		`{"key":"","value":"secret"}`:                     "key is empty",
		`{"key":"k"}`:                                     "missing value",
		`{"key":"k","value":null}`:                        "missing value",
		`{"key":"k","value":{"secret":1}}`:                "expected a string",
		`{"key":"k","value":"secret","value":"2"}`:        "twice",
		`{"key":"k","value":"secret","valueBase64":""}`:   "both",
		`{"key":"k","valueBase64":"secret!"}`:             "invalid valueBase64",
		`{"key":"k","value":"secret","lease":"soon"}`:     "invalid lease",
		`{"key":"k","value":"secret` + "\xe9" + `"}`:      "invalid UTF-8",
		`{"key":"k","value":"secret\ud83d"}`:              "surrogate",
		`{"key":"k","value":"secret\uDE00\ud83d\ude00"}`:  "surrogate",
		`{"keyBase64":"Zmlyc3Q=","value":"other secret"}`: "duplicate of the key in line 1",
	} {
		_, err := load(strings.NewReader(`{"key":"first","value":""}` + "\n\n" + line + "\n"))
		text := fmt.Sprint(err)
		if !strings.HasPrefix(text, "line 3: ") || !strings.Contains(text, want) || strings.Contains(text, "secret") {
			t.Errorf("%s: got %q, want %q", line, text, want)
		}
	}
}

func TestFailedReadIsNotBlamedOnLine(t *testing.T) {
	_, err := load(io.MultiReader(strings.NewReader(`{"key":"k","val`), iotest.ErrReader(io.ErrClosedPipe)))
	if !errors.Is(err, io.ErrClosedPipe) {
		t.Error(err)
	}
}

func TestCopyIntact(t *testing.T) {
	const intact = `{"key":"a","value":",\"lease\":\""}` + "\n" + `{"keyBase64":"/w==","value":"","lease":"01"}` + "\n"
	for _, rest := range []string{"", `{"key":"c","value":""}`, "{\"key\x00\x00\n" + intact} {
		var copied strings.Builder
		s, err := CopyIntact(&copied, strings.NewReader(intact+rest))
		if err != nil || copied.String() != intact || s.Keys != 2 || s.Leased != 1 || string(s.LastKey) != "\xff" {
			t.Errorf("before %q: %+v, %v:\n%s", rest, s, err, &copied)
		}
	}
}

func TestEndlessLine(t *testing.T) {
	longtest.Skip(t)
	_, err := load(bytes.NewReader(bytes.Repeat([]byte("x"), lineBytesMax+1)))
	if !strings.HasPrefix(fmt.Sprint(err), "line 1: longer than 80 MiB") {
		t.Error(err)
	}
}

func BenchmarkParseLine(b *testing.B) {
	line := fmt.Appendf(nil, `{"key":"/store/keys/0123456789abcdef","value":"{\"id\":1,\"data\":\"%0180d\"}","modRevision":9}`, 0)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := parseLine(line); err != nil {
			b.Fatal(err)
		}
	}
}
