package gate

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
)

// Span is a half-open interval of etcd keys. An empty End means that it has no upper bound.
type Span struct {
	Start []byte `json:"start,omitempty"`
	End   []byte `json:"end,omitempty"`
}

// Prefix returns the keys that begin with a prefix.
func Prefix(prefix string) Span { return Span{[]byte(prefix), keynames.EndOf([]byte(prefix))} }

// EndsAfter reports whether a key is below the span's end.
func (s Span) EndsAfter(key []byte) bool { return len(s.End) == 0 || bytes.Compare(key, s.End) < 0 }

// Contains reports whether a key is in the span.
func (s Span) Contains(key []byte) bool { return bytes.Compare(s.Start, key) <= 0 && s.EndsAfter(key) }

// Overlaps reports whether two spans have a key in common.
func (s Span) Overlaps(o Span) bool { return s.EndsAfter(o.Start) && o.EndsAfter(s.Start) }

// touches reports whether the span has any of the keys that a request names.
func (s Span) touches(key, rangeEnd []byte) bool {
	switch string(rangeEnd) {
	case "":
		return s.Contains(key)
	case "\x00":
		return s.Overlaps(Span{Start: key})
	}
	return s.Overlaps(Span{key, rangeEnd})
}

// encloses reports whether the span has all the keys that a request names.
func (s Span) encloses(key, rangeEnd []byte) bool {
	switch {
	case !s.Contains(key):
		return false
	case len(rangeEnd) == 0 || len(s.End) == 0:
		return true
	}
	return string(rangeEnd) != "\x00" && bytes.Compare(rangeEnd, s.End) <= 0
}
