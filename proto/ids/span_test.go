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
