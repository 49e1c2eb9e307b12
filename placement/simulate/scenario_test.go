package simulate

import (
	"runtime"
	"strings"
	"testing"
)

func TestErrorsNameTheCause(t *testing.T) {
	const nodes = "nodes:\n- count: 4\n"
	for text, want := range map[string]string{
		nodes + "ranges:\n  count: 20\n  size: 3 apples\n": `invalid amount "3 apples"`,
		nodes + "- count: many\n":                          "nodes.1.count of type int",
		nodes + "events:\n- {at: 1m}\n- {at: soon}\n":      `invalid duration "soon"`,
		nodes + "  colour: red\n":                          `unknown field "colour"`,
		nodes + "rules: [{replicas: x}]\n":                 "invalid scenario: line 3: invalid replicas",
		nodes + "---\nrules: []\n":                         "invalid scenario: line 4: expected one YAML document",
		"nodes: {count: 4}\n":                              "cannot unmarshal object",
		nodes + "ranges: [\n":                              "invalid scenario: yaml: line 3",
	} {
		_, err := Parse([]byte(text))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func TestRulesAreReadAsWritten(t *testing.T) {
	s := parse(t, `
nodes: [&n {count: 4}, {<<: *n}]
ranges: {count: 20, size: 1MiB}
prefixes: {0042: 2}
rules: &r [{prefix: 0042, forbid: "zone=a,zone=b", status: {state: met}}, {prefix: no}]
events: [{at: 1m, rules: *r}]`)
	if r := s.Rules[0]; r.Prefix != "0042" || len(r.Forbid) != 2 || s.Prefixes["0042"] != 2 || (*s.Events[0].Rules)[1].Prefix != "no" {
		t.Errorf("got %+v", s)
	}
}

// TestMemoryOfSmallCluster: the figure does not wrap around if the heap shrinks while the cluster is built.
func TestMemoryOfSmallCluster(t *testing.T) {
	s := parse(t, "nodes: [{count: 4}]\nranges: {count: 20, size: 1MiB}\n")
	// The finalizer keeps this alive during the first measurement.
	runtime.SetFinalizer(new([8 << 20]byte), func(*[8 << 20]byte) {})
	if got := build(s).result.DirectoryBytes; got > 1<<30 {
		t.Errorf("20 ranges take %d bytes", got)
	}
}
