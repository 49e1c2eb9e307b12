package router

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestInvariants(t *testing.T) {
	span := func(s string) ids.Span { return ids.UserSpan([]byte(s[:1]), []byte(s[1:])) }
	for _, c := range []struct {
		routes      string
		table, read bool // valid as the cache's table, and for a read of [c,p)
	}{
		{"az", true, true},
		{"am mz", true, true},
		{"ak mz", true, false},
		{"am", true, false},
		{"am mp pz", true, false},
		{"an mz", false, false},
		{"mz am", false, false},
	} {
		var routes []*Route
		for s := range strings.FieldsSeq(c.routes) {
			routes = append(routes, &Route{desc: &ids.Descriptor{Span: span(s)}})
		}
		if err := checkTable(routes); (err == nil) != c.table {
			t.Errorf("table %s: %v", c.routes, err)
		}
		if err := checkRoutes(span("cp"), routes); (err == nil) != c.read {
			t.Errorf("read from %s: %v", c.routes, err)
		}
	}
}
