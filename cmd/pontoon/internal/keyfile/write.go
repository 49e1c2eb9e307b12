// Package keyfile writes and reads the files of pontoon keys dump and load. They are JSON Lines, with one key on each
// line and no header, so that jq, grep and split can process them:
//
//	{"key":"/a","value":"1","createRevision":5,"modRevision":9,"version":2}
//	{"keyBase64":"L2L/","valueBase64":"AAH+","lease":"694d7c3e1a2b0001","createRevision":7,"modRevision":7,"version":1}
//
// A key or value that is not UTF-8 is in its Base64 field.
package keyfile

import (
	"encoding/json"
	"fmt"
	"io"
	"unicode/utf8"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// JSONKey is a key in JSON. It has one of the two fields.
type JSONKey struct {
	Key       *string `json:"key,omitempty"`
	KeyBase64 []byte  `json:"keyBase64,omitempty"`
}

// KeyOf returns the JSON form of a key.
func KeyOf(key []byte) JSONKey {
	text, binary := textOrBinary(key)
	return JSONKey{Key: text, KeyBase64: binary}
}

// Bytes returns the key.
func (k JSONKey) Bytes() []byte {
	if k.Key != nil {
		return []byte(*k.Key)
	}
	return k.KeyBase64
}

func textOrBinary(data []byte) (text *string, binary []byte) {
	if !utf8.Valid(data) {
		return nil, data
	}
	return new(string(data)), nil
}

// outputLine is a line as it is written.
type outputLine struct {
	JSONKey
	Value          *string `json:"value,omitempty"`
	ValueBase64    []byte  `json:"valueBase64,omitempty"`
	Lease          string  `json:"lease,omitempty"`
	CreateRevision int64   `json:"createRevision"`
	ModRevision    int64   `json:"modRevision"`
	Version        int64   `json:"version"`
}

// Writer writes a file, with one call of its io.Writer for each line.
type Writer struct{ encoder *json.Encoder }

// NewWriter returns a Writer.
func NewWriter(w io.Writer) *Writer {
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	return &Writer{encoder}
}

// Write writes the line of a key.
func (w *Writer) Write(kv *mvccpb.KeyValue) error {
	line := outputLine{JSONKey: KeyOf(kv.Key), CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version}
	line.Value, line.ValueBase64 = textOrBinary(kv.Value)
	if kv.Lease != 0 {
		line.Lease = fmt.Sprintf("%016x", kv.Lease) // as etcdctl prints it
	}
	return w.encoder.Encode(&line)
}

// incompleteMark is the last line of a failed dump. It is not JSON, so that other tools fail on it too.
const incompleteMark = "INCOMPLETE: pontoon keys dump has failed"

// MarkIncomplete ends a file that lacks keys. Any number of whole lines would otherwise be a valid file, and a shell
// keeps a redirected output even if the command fails.
func MarkIncomplete(w io.Writer) error {
	_, err := fmt.Fprintln(w, incompleteMark)
	return err
}
