package rule

import (
	"bytes"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Set has the rules of a cluster. It is immutable, and a nil Set has no rules.
type Set struct {
	rules []*Rule // by prefix
	// bounds are the sorted addressed keys at which a prefix begins or ends. They divide the keyspace into
	// segments: segments[i] is the rule of the keys below bounds[i], and the last is that of the rest.
	bounds   [][]byte
	segments []*Rule
}

// NewSet returns a set of valid rules, or nil if there are none. If two have the same prefix, the later one wins.
func NewSet(rules ...*Rule) *Set {
	if len(rules) == 0 {
		return nil
	}
	byPrefix := map[string]*Rule{}
	for _, r := range rules {
		byPrefix[r.Prefix] = r
	}
	s := &Set{segments: []*Rule{byPrefix[""]}}
	for _, prefix := range slices.Sorted(maps.Keys(byPrefix)) {
		s.rules = append(s.rules, byPrefix[prefix])
		if prefix != "" {
			span := ids.UserPrefixSpan([]byte(prefix))
			s.bounds = append(s.bounds, span.Start, span.End)
		}
	}
	slices.SortFunc(s.bounds, bytes.Compare)
	s.bounds = slices.CompactFunc(s.bounds, bytes.Equal)
	for _, bound := range s.bounds {
		var longest *Rule
		key := string(ids.EtcdKey(bound))
		for _, r := range s.rules { // a prefix sorts before its extensions
			if strings.HasPrefix(key, r.Prefix) {
				longest = r
			}
		}
		s.segments = append(s.segments, longest)
	}
	return s
}

// FromSettings returns the valid rules among a cluster's settings.
func FromSettings(settings map[string][]byte) *Set {
	var rules []*Rule
	for name, value := range settings {
		if IsSetting(name) {
			if r, err := Parse(name, value); err == nil {
				rules = append(rules, r)
			}
		}
	}
	return NewSet(rules...)
}

// All returns the rules by prefix. They must not be modified.
func (s *Set) All() []*Rule {
	if s == nil {
		return nil
	}
	return slices.Clip(s.rules)
}

// Of returns the effective rule of a range, or nil if none applies: the one with the longest prefix of its first
// key. System ranges have the rule of the empty prefix.
func (s *Set) Of(d *ids.Descriptor) *Rule {
	if s == nil {
		return nil
	}
	return s.segments[s.segment(d.Span.Start)]
}

func (s *Set) segment(key []byte) int {
	i, found := slices.BinarySearchFunc(s.bounds, key, bytes.Compare)
	if found {
		i++
	}
	return i
}

// IsBoundary reports whether a prefix begins or ends at an addressed key. Ranges never merge across such a key.
func (s *Set) IsBoundary(key []byte) bool {
	if s == nil {
		return false
	}
	_, found := slices.BinarySearchFunc(s.bounds, key, bytes.Compare)
	return found
}

// Within returns the rule boundaries inside a span, at which a range has yet to be split, and the rules of the
// len(bounds)+1 resulting parts. The results must not be modified.
func (s *Set) Within(span ids.Span) (bounds [][]byte, rules []*Rule) {
	if s == nil {
		return nil, noRule
	}
	first := s.segment(span.Start)
	last := first
	for last < len(s.bounds) && bytes.Compare(s.bounds[last], span.End) < 0 {
		last++
	}
	return s.bounds[first:last], s.segments[first : last+1]
}

// Binding returns the rules that can keep a range from getting a replica: those of its keys, if any of them is strict.
// The placement group and the lease ranges have none, because they hold no user's keys, and all users depend on them.
func (s *Set) Binding(d *ids.Descriptor) []*Rule {
	if s == nil || d.ID == ids.PlacementRange || ids.SystemSpan.Covers(d.Span) {
		return nil
	}
	if _, rules := s.Within(d.Span); slices.ContainsFunc(rules, (*Rule).Strict) {
		return rules
	}
	return nil
}

// Excludes reports whether a node with these labels must not get a new replica of a range.
func (s *Set) Excludes(d *ids.Descriptor, labels map[string]string) bool {
	return slices.ContainsFunc(s.Binding(d), func(r *Rule) bool { return r.Excludes(labels) })
}

var noRule = []*Rule{nil}
