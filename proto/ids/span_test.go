package ids

import (
	"reflect"
	"testing"
)

func TestHull(t *testing.T) {
	span := func(from, to string) Span { return Span{Start: []byte(from), End: []byte(to)} }
	for _, spans := range [][]Span{
		{span("b", "y"), span("c", "d")},
		{span("x", "y"), span("b", "c")},
		{{}, span("b", "c"), {}, span("x", "y"), {}},
	} {
		if got := Hull(spans...); !reflect.DeepEqual(got, span("b", "y")) {
			t.Errorf("the hull of %v is %v", spans, got)
		}
	}
}

func TestPrefixSpan(t *testing.T) {
	for prefix, end := range map[string]string{"a/": "a0", "a\xff\xff": "b", "\xffa": "\xffb", "\xff": "\x00", "": "\x00"} {
		got, want := UserPrefixSpan([]byte(prefix)), UserSpan([]byte(prefix), []byte(end))
		if !reflect.DeepEqual(got, want) {
			t.Errorf("the span of %q is %v, want %v", prefix, got, want)
		}
	}
}
