package simulate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/rule/rulefile"
	"github.com/pontoon-kv/pontoon/proto/ids"
	yamlv3 "go.yaml.in/yaml/v3"
)

// normalizeRules reads each list of rules below n as pontoon rule set does, and replaces it with a form that survives
// the conversion to JSON. It also quotes the keys of mappings, some of which are prefixes.
func normalizeRules(n *yamlv3.Node) error {
	for i, child := range n.Content {
		key, value := n.Content[i-i%2], cmp.Or(child.Alias, child)
		if n.Kind == yamlv3.MappingNode && key.Kind == yamlv3.ScalarNode && key.Value != "<<" {
			key.Tag, key.Style = "!!str", yamlv3.DoubleQuotedStyle
		}
		if value.Kind == yamlv3.SequenceNode && strings.EqualFold(key.Value, "rules") {
			rules, err := rulefile.List(value, false)
			n.Content[i] = &yamlv3.Node{}
			if err := cmp.Or(err, n.Content[i].Encode(rules)); err != nil {
				return err
			}
		} else if err := normalizeRules(child); err != nil {
			return err
		}
	}
	return nil
}

// validateRules checks the number of rules of a scenario and of its events, and the prefixes of its ranges.
func (s *Scenario) validateRules() error {
	rules := slices.Clone(s.Rules)
	for _, e := range s.Events {
		if e.Rules != nil {
			rules = append(rules, *e.Rules...)
		}
	}
	if len(rules) > rule.Max {
		return fmt.Errorf("rules: expected at most %d", rule.Max)
	}
	total := 0
	for prefix, count := range s.Prefixes {
		if total += count; prefix == "" || count < 1 || count >= s.Ranges.Count || total >= s.Ranges.Count {
			return fmt.Errorf("prefixes: expected non-empty prefixes with at least one range each, and fewer than %d in total",
				s.Ranges.Count)
		}
	}
	return nil
}

// setRules adds rules, or replaces those with the same prefixes.
func (s *simulation) setRules(rules []rule.Rule) {
	all := s.cluster.Settings.Rules.All()
	for i := range rules {
		all = append(all, &rules[i])
	}
	s.cluster.Settings.Rules = rule.NewSet(all...)
}

// bounds returns the sorted keys between the user ranges with which a scenario begins.
func (s *Scenario) bounds() (keys [][]byte) {
	divide := func(prefix string, count int) {
		for i := 1; i < count; i++ {
			keys = append(keys, userKey(prefix, uint64(i)*(1<<63/uint64(count))*2))
		}
	}
	others := s.Ranges.Count
	for _, prefix := range slices.Sorted(maps.Keys(s.Prefixes)) {
		keys = append(keys, ids.UserKey([]byte(prefix)))
		divide(prefix, s.Prefixes[prefix])
		others -= s.Prefixes[prefix]
	}
	divide("", others)
	slices.SortFunc(keys, slices.Compare)
	return slices.CompactFunc(keys, slices.Equal)
}

// ruleFindings says for each rule whether the cluster follows it.
func ruleFindings(c *balancer.Cluster) (findings []Finding) {
	for _, s := range balancer.Rules(c) {
		what := fmt.Sprintf("%d of %d ranges break the rule for %v (expected 0)", s.Pending, s.Ranges, s.Rule)
		if s.Unmet != "" {
			what = fmt.Sprintf("the rule for %v cannot be met: %s", s.Rule, s.Unmet)
		}
		findings = append(findings, Finding{What: what, OK: s.Pending == 0 && s.Unmet == ""})
	}
	return findings
}
