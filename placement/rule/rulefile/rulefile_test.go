package rulefile

import (
	"encoding/binary"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"sigs.k8s.io/yaml"
)

// encodings returns a text as different editors save it.
func encodings(text string) [][]byte {
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	wide, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+crlf)))
	return [][]byte{[]byte(text), []byte(crlf), []byte("\ufeff" + crlf), wide}
}

func TestReadAsWritten(t *testing.T) {
	a, zones := []*rule.Rule{{Prefix: "a"}}, []string{"zone=a", "zone=b"}
	cases := map[string][]*rule.Rule{
		"# rules\n---\nrules: [{prefix: a}]\n":                             a,
		"---\n---\nrules: [{prefix: a}]\n---\n# end\n":                     a,
		"Rules:\n- Prefix: a\n  forbid:\n  status: {state: met}\n":         a,
		`{"rules": [{"prefix": "\x00", "replicas": 3.0}]}`:                 {{Prefix: "\x00", Replicas: 3}},
		"rules:\n- prefix: ''\n  forbid:\n  - zone=a,zone=b\n":             {{Forbid: zones}},
		"rules:\n- prefix: ''\n  leaders: zone=a, zone=b\n":                {{Leaders: zones}},
		"rules:\n- &r {prefix: a, replicas: 5}\n- {<<: *r, prefix: b}":     {{Prefix: "a", Replicas: 5}, {Prefix: "b", Replicas: 5}},
		"rules: [{prefix: '', require: &z [zone=a, zone=b], leaders: *z}]": {{Require: zones, Leaders: zones}},
	}
	for _, prefix := range []string{"0042", "0x1F", "1e3", "1.10", "1_000", "+1", "no", "True", "2024-01-02", "12:30", ".inf", `a\b`, "é"} {
		cases["rules:\n- prefix: "+prefix+"\n"] = []*rule.Rule{{Prefix: prefix}}
	}
	for text, want := range cases {
		for _, raw := range encodings(text) {
			if got, err := Parse(raw); err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%q: got %v, %v", raw, got, err)
			}
		}
	}
}

func TestErrorsNameLineAndCause(t *testing.T) {
	const head = "rules:\n- prefix: a\n"
	for text, want := range map[string]string{
		"":                                       "line 1: expected a list",
		"- prefix: a\n":                          "line 1: expected a mapping",
		head + "--- # more\n" + head:             "line 4: expected one YAML document",
		head + head:                              `line 3: mapping key "rules" already defined`,
		head + "  prefix: b\n":                   `line 3: mapping key "prefix" already defined`,
		head + "  Prefix: b\n":                   `line 2: the field "prefix" is defined twice`,
		head + "- prefix: a\n":                   `line 3: there are two rules for "a"; the first is on line 2`,
		head + "- replicas: 3\n":                 "line 3: the rule has no prefix",
		head + "- prefix: #b\n":                  "line 3: the rule has no prefix",
		head + "- prefix: !b\n":                  `line 3: invalid prefix: YAML reads "!b" as a tag`,
		head + "- prefix: !\n":                   "line 3: the rule has no prefix",
		head + "- prefix: {b}\n":                 "line 3: invalid prefix: expected a string",
		head + "- prefix: “”\n":                  `line 3: invalid prefix "\u201c\u201d"`,
		head + "- prefix: b\u00a0\n":             `line 3: invalid prefix "b\u00a0"`,
		head + "- prefix: *b\n- prefix: c\n":     "yaml: unknown anchor 'b'",
		head + "\treplicas: 3\n- prefix: c\n":    "yaml: line 2: found a tab",
		head + "- prefix: b\n replicas: 3\n\n":   "yaml: line 3: did not find expected key",
		head + "  fallback: maybe\n":             `line 3: invalid fallback "maybe"`,
		head + "  replicas: 3.5\n":               `line 3: invalid replicas "3.5"`,
		head + "  replicas: 010\n":               "line 3: invalid replicas 10",
		head + "  forbids:\n  - a=b\n":           `line 3: unknown field "forbids"`,
		head + "  forbid:\n  - a=b\n  - c=d,e\n": `line 5: invalid label "e"`,
		head + "  forbid:\n  - zone: a\n":        "line 4: invalid label (NAME=VALUE)",
	} {
		for _, raw := range encodings(text) {
			if _, err := Parse(raw); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%q: got %v, want %s", raw, err, want)
			}
		}
	}
	if _, err := Parse([]byte(head + "- prefix: caf\xe9/a/\n\n")); err == nil || !strings.Contains(err.Error(), "UTF-8") {
		t.Errorf("Latin-1: got %v", err)
	}
}

// TestRoundTrip reads what the encoder of rule list writes.
func TestRoundTrip(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	parts := append(strings.Split("01e.x/\\\"' #:-!&*~<=\n\t\x00é", ""), "null", "no", "---")
	for range 500 {
		r := rule.Rule{}
		for range rng.IntN(4) {
			r.Prefix += parts[rng.IntN(len(parts))]
		}
		raw, err := yaml.Marshal(map[string][]rule.Rule{"rules": {r}})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := Parse(raw); err != nil || got[0].Prefix != r.Prefix {
			t.Errorf("%q, written as %q: got %v, %v", r.Prefix, raw, got, err)
		}
	}
}
