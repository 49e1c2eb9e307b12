package simulate

import (
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/rule"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// validateRules checks the rules of a scenario and of its events, and the prefixes of its ranges.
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
	for _, r := range rules {
		if err := r.Check(); err != nil {
			return fmt.Errorf("rules: %w", err)
		}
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
