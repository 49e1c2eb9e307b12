package rule

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestLongestPrefixWins compares a Set with a search through all rules.
func TestLongestPrefixWins(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		word := func() (w string) {
			for range rng.IntN(4) {
				w += string("abc"[rng.IntN(3)])
			}
			return w
		}
		settings := map[string][]byte{"rule/removed": nil, "balance": []byte("{}")}
		for range rng.IntN(6) {
			r := &Rule{Prefix: word()}
			settings[r.Setting()] = r.Value()
		}
		s := FromSettings(settings)
		longest := func(key string) (best *Rule) {
			for _, r := range s.All() {
				if strings.HasPrefix(key, r.Prefix) && (best == nil || len(r.Prefix) > len(best.Prefix)) {
					best = r
				}
			}
			return best
		}
		if got := s.Of(&ids.Descriptor{Span: ids.SystemSpan}); got != longest("") {
			t.Fatalf("seed %d: the system range has the rule %v", seed, got)
		}
		for range 50 {
			keys := []string{word(), word(), word()}
			slices.Sort(keys)
			span := ids.Span{Start: ids.UserKey([]byte(keys[0])), End: ids.Next(ids.UserKey([]byte(keys[2])))}
			if got, want := s.Of(&ids.Descriptor{Span: span}), longest(keys[0]); got != want {
				t.Fatalf("seed %d: %v has the rule %v, want %v", seed, span, got, want)
			}
			bounds, rules := s.Within(span)
			part := 0
			for part < len(bounds) && string(ids.EtcdKey(bounds[part])) <= keys[1] {
				part++
			}
			stray := func(b []byte) bool { return !s.IsBoundary(b) || !span.Contains(b) || slices.Equal(b, span.Start) }
			if rules[part] != longest(keys[1]) || slices.ContainsFunc(bounds, stray) {
				t.Fatalf("seed %d: %v is split at %q into %v, but %q has %v", seed, span, bounds, rules, keys[1], longest(keys[1]))
			}
		}
	}
}

func TestAllows(t *testing.T) {
	r := &Rule{Require: []string{"zone=a", "zone=b", "disk=ssd"}, Forbid: []string{"role=events"}}
	for labels, want := range map[string]bool{
		"zone=a disk=ssd": true, "zone=b disk=ssd role=x": true,
		"zone=c disk=ssd": false, "zone=a": false, "zone=a disk=ssd role=events": false, "": false,
	} {
		node := map[string]string{}
		for l := range strings.FieldsSeq(labels) {
			name, value, _ := strings.Cut(l, "=")
			node[name] = value
		}
		if got := r.Allows(node); got != want {
			t.Errorf("%q: got %v", labels, got)
		}
	}
}

func TestParseRejects(t *testing.T) {
	for value, want := range map[string]string{
		`5`:                                     "cannot unmarshal",
		`{"prefix":"/b"}`:                       `its prefix is "/b"`,
		`{"prefix":"/a","replicas":10}`:         "expected 1 to 9",
		`{"prefix":"/a","require":["zone"]}`:    "expected NAME=VALUE",
		`{"prefix":"/a","forbid":["a=\u001b"]}`: "expected NAME=VALUE",
		`{"prefix":"/a","require":["a=b"],"forbid":["a=b"]}`:                    "is forbidden",
		`{"prefix":"/a","leaders":[` + strings.Repeat(`"a=b",`, 16) + `"a=b"]}`: "at most 16 labels",
	} {
		if _, err := Parse("rule//a", []byte(value)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", value, err, want)
		}
	}
}

// TestStoredFallback: 0.8.0 has written its settings, batches and backups without the field, and still has to read every
// rule that is not strict.
func TestStoredFallback(t *testing.T) {
	labels := []string{"zone=a"}
	for value, r := range map[string]Rule{
		`{"prefix":"a","require":["zone=a"]}`:                 {Prefix: "a", Require: labels, Fallback: true},
		`{"prefix":"a","forbid":["zone=a"],"fallback":false}`: {Prefix: "a", Forbid: labels},
		`{"prefix":"a","replicas":5,"leaders":["zone=a"]}`:    {Prefix: "a", Replicas: 5, Leaders: labels},
	} {
		if got := string(r.Value()); got != value {
			t.Errorf("%+v is stored as %s, want %s", r, got, value)
		}
		if got, err := Parse(r.Setting(), []byte(value)); err != nil || !reflect.DeepEqual(*got, r) {
			t.Errorf("%s is read as %#v: %v", value, got, err)
		}
		batch := (&Batch{Set: []Rule{r}}).Value()
		settings, err := Expand(BatchSetting, batch)
		if err != nil || string(batch) != `{"set":[`+value+`]}` || string(settings[r.Setting()]) != value {
			t.Errorf("the batch %s stores %s: %v", batch, settings, err)
		}
	}
}
