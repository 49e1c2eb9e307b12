package invariants

import (
	"bytes"
	"fmt"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Disjoint checks that the spans of parts are non-empty, in key order and do not overlap. Gaps are allowed.
func Disjoint[T any](parts []T, spanOf func(T) ids.Span) error {
	var last ids.Span
	for i, p := range parts {
		s := spanOf(p)
		switch {
		case s.Empty():
			return fmt.Errorf("part %d is empty: %v", i, s)
		case bytes.Compare(s.Start, last.End) < 0:
			return fmt.Errorf("%v overlaps or precedes %v", s, last)
		}
		last = s
	}
	return nil
}

// Tiled checks that the spans of parts are disjoint and cover exactly whole. An empty span has nothing to cover.
func Tiled[T any](whole ids.Span, parts []T, spanOf func(T) ids.Span) error {
	if whole.Empty() {
		return nil
	}
	if err := Disjoint(parts, spanOf); err != nil {
		return err
	}
	rest := whole
	for _, p := range parts {
		s := spanOf(p)
		switch {
		case !whole.Covers(s):
			return fmt.Errorf("%v exceeds %v", s, whole)
		case !bytes.Equal(s.Start, rest.Start):
			return fmt.Errorf("gap %v in %v", ids.Span{Start: rest.Start, End: s.Start}, whole)
		}
		rest.Start = s.End
	}
	if !rest.Empty() {
		return fmt.Errorf("gap %v in %v", rest, whole)
	}
	return nil
}
