// Package rulefile reads placement rules from YAML. It works on the syntax tree, so that a prefix such as 0042 or no
// keeps its spelling, and every error has a line.
package rulefile

import (
	"cmp"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"go.yaml.in/yaml/v3"
)

// Parse reads and checks a file in the format of pontoon rule list -o yaml.
func Parse(raw []byte) ([]*rule.Rule, error) {
	root, err := Document(raw)
	if err != nil {
		return nil, err
	}
	file, err := fields(root, "rules")
	if err != nil {
		return nil, err
	}
	list := file["rules"]
	if list == nil || list.Kind != yaml.SequenceNode || len(list.Content) == 0 {
		return nil, errorAt(cmp.Or(list, root), "expected a list `rules`, with entries such as `- prefix: /a/`")
	}
	return List(list, true)
}

// List reads and checks the rules of a YAML sequence. Unless needPrefix is set, a rule without a prefix is for all keys.
func List(list *yaml.Node, needPrefix bool) (rules []*rule.Rule, err error) {
	if len(list.Content) > rule.Max {
		return nil, errorAt(list.Content[rule.Max], "expected at most %d rules", rule.Max)
	}
	lines := map[string]int{}
	for _, entry := range list.Content {
		r, err := parseRule(resolve(entry), needPrefix)
		if err != nil {
			return nil, err
		}
		if first, ok := lines[r.Prefix]; ok {
			return nil, errorAt(entry, "there are two rules for %v; the first is on line %d", r, first)
		}
		lines[r.Prefix], rules = entry.Line, append(rules, r)
	}
	return rules, nil
}

// parseRule checks the rule after each value, so that an error has that value's line.
func parseRule(n *yaml.Node, needPrefix bool) (*rule.Rule, error) {
	f, err := fields(n, "prefix", "replicas", "require", "forbid", "leaders", "fallback", "status") // rule list prints a status
	if err != nil {
		return nil, err
	}
	r := &rule.Rule{}
	if prefix := f["prefix"]; !isNull(prefix) {
		r.Prefix, err = text(prefix, "prefix")
		if err := cmp.Or(err, check(r, prefix)); err != nil {
			return nil, err
		}
	} else if needPrefix { // a forgotten prefix must not change all keys
		return nil, errorAt(cmp.Or(prefix, n), `the rule has no prefix: write it in quotes, or use prefix: "" for all keys`)
	}
	return r, cmp.Or(parseReplicas(r, f["replicas"]), parseLabels(r, &r.Require, f["require"]),
		parseLabels(r, &r.Forbid, f["forbid"]), parseLabels(r, &r.Leaders, f["leaders"]), parseFallback(r, f["fallback"]))
}

func parseFallback(r *rule.Rule, n *yaml.Node) (err error) {
	if isNull(n) {
		return nil
	}
	if r.Fallback, err = strconv.ParseBool(n.Value); err != nil {
		return errorAt(n, "invalid fallback %.40q for %v: expected true or false", n.Value, r)
	}
	return nil
}

func parseReplicas(r *rule.Rule, n *yaml.Node) (err error) {
	if isNull(n) {
		return nil
	}
	if r.Replicas, err = strconv.Atoi(strings.TrimSuffix(n.Value, ".0")); err != nil {
		return errorAt(n, "invalid replicas %.40q for %v: expected a whole number from 1 to %d", n.Value, r, rule.ReplicasMax)
	}
	return check(r, n)
}

// parseLabels reads a string or a list of strings. Commas separate labels, as they do in the flags.
func parseLabels(r *rule.Rule, into *[]string, n *yaml.Node) error {
	if isNull(n) {
		return nil
	}
	items := n.Content
	if n.Kind != yaml.SequenceNode {
		items = []*yaml.Node{n}
	}
	for _, item := range items {
		labels, err := text(resolve(item), "label (NAME=VALUE)")
		for label := range strings.SplitSeq(labels, ",") {
			*into = append(*into, strings.TrimSpace(label))
		}
		if err := cmp.Or(err, check(r, item)); err != nil {
			return err
		}
	}
	return nil
}

func check(r *rule.Rule, n *yaml.Node) error {
	if err := r.Check(); err != nil {
		return errorAt(n, "%v", err)
	}
	return nil
}

// pasted matches what word processors and web pages leave around a value. YAML would make it part of the value.
var pasted = regexp.MustCompile(`^[“”„‘’\pZ\p{Cf}]|[\pZ\p{Cf}]$`)

// text returns a scalar as it is spelled, whichever type YAML would infer.
func text(n *yaml.Node, what string) (s string, err error) {
	switch {
	case !strings.HasPrefix(n.ShortTag(), "!!"):
		return "", errorAt(n, "invalid %s: YAML reads %.40q as a tag; write the value in quotes", what, n.Tag)
	case n.Kind != yaml.ScalarNode || n.Decode(&s) != nil:
		return "", errorAt(n, "invalid %s: expected a string", what)
	case n.Style == 0 && pasted.MatchString(s):
		return "", errorAt(n, "invalid %s %+.40q: remove the curly quotes or invisible characters around it, "+
			"or write it in straight quotes", what, s)
	}
	return s, nil
}

// fields returns the values of a mapping by their lower-case names, with merge keys and aliases resolved.
func fields(n *yaml.Node, known ...string) (map[string]*yaml.Node, error) {
	expected := strings.Join(known, ", ")
	if n.Kind != yaml.MappingNode {
		return nil, errorAt(n, "expected a mapping (`name: value`) with these fields: %s", expected)
	}
	var (
		written map[string]yaml.Node
		located *yaml.TypeError
	)
	if err := n.Decode(&written); errors.As(err, &located) {
		return nil, errors.New(located.Errors[0])
	} else if err != nil {
		return nil, errorAt(n, "%v", err)
	}
	values := map[string]*yaml.Node{}
	for _, key := range slices.Sorted(maps.Keys(written)) {
		name, value := strings.ToLower(key), written[key]
		at := &value // a merged field has no key here
		if i := slices.IndexFunc(n.Content, func(k *yaml.Node) bool { return k.Value == key }); i >= 0 {
			at = n.Content[i]
		}
		switch {
		case !slices.Contains(known, name):
			return nil, errorAt(at, "unknown field %.40q: expected %s", key, expected)
		case values[name] != nil:
			return nil, errorAt(at, "the field %q is defined twice", name)
		}
		values[name] = resolve(&value)
	}
	return values, nil
}

func resolve(n *yaml.Node) *yaml.Node { return cmp.Or(n.Alias, n) }
