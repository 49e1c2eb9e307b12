// Package rule defines placement rules: how many replicas the keys of a prefix have, which nodes hold them, and
// which nodes lead them. Each rule is a cluster setting. The planner in placement/balancer carries them out.
package rule

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Rule places the keys that begin with a prefix. A nil rule stands for the cluster's defaults.
type Rule struct {
	// Prefix may be empty. That rule also applies to the lease ranges, and its labels apply to the placement group.
	Prefix string `json:"prefix"`
	// Replicas is the replication factor, or 0 for the cluster's.
	Replicas int `json:"replicas,omitempty"`
	// Require, Forbid and Leaders are labels of nodes, as NAME=VALUE. A node may hold a replica if it matches
	// Require and has no label of Forbid. Voters that match Leaders are preferred as leaders. To match a list, a
	// node needs one of the listed values of every listed name.
	Require []string `json:"require,omitempty"`
	Forbid  []string `json:"forbid,omitempty"`
	Leaders []string `json:"leaders,omitempty"`
	// Fallback lets a node that Require or Forbid excludes get a replica while no eligible node can take it. This field's
	// JSON is that of files and output; settings have another default (see stored).
	Fallback bool `json:"fallback,omitempty"`
}

// Limits. Every node reads all rules every few seconds, and the planner computes a layout for each.
const (
	Max         = 256
	ReplicasMax = 9
	prefixMax   = 512
	labelsMax   = 16
	labelMax    = 128
)

// SettingPrefix begins the name of a rule's setting. The rule's prefix follows.
const SettingPrefix = "rule/"

// IsSetting reports whether a cluster setting is reserved for a rule.
func IsSetting(name string) bool { return strings.HasPrefix(name, SettingPrefix) }

// Setting returns the name of the setting that stores the rule.
func (r *Rule) Setting() string { return SettingPrefix + r.Prefix }

// Value returns the value of the rule's setting. An empty value removes a rule.
func (r *Rule) Value() []byte {
	b, _ := json.Marshal(r.stored()) // strings and numbers cannot fail
	return b
}

// Parse reads the rule in a setting.
func Parse(name string, value []byte) (*Rule, error) {
	var s stored
	if err := json.Unmarshal(value, &s); err != nil {
		return nil, fmt.Errorf("invalid placement rule in the setting %q: %w", name, err)
	}
	r := s.rule()
	if r.Setting() != name {
		return nil, fmt.Errorf("invalid placement rule in the setting %q: its prefix is %q", name, r.Prefix)
	}
	return r, r.Check()
}

// Check returns an error if the rule is malformed or contradicts itself.
func (r *Rule) Check() error {
	if len(r.Prefix) > prefixMax || !utf8.ValidString(r.Prefix) {
		return fmt.Errorf("invalid prefix %.40q: expected at most %d bytes of UTF-8", r.Prefix, prefixMax)
	}
	if r.Replicas < 0 || r.Replicas > ReplicasMax {
		return fmt.Errorf("invalid replicas %d for %v: expected 1 to %d, or 0 for the cluster's replication factor",
			r.Replicas, r, ReplicasMax)
	}
	labels := slices.Concat(r.Require, r.Forbid, r.Leaders)
	if len(labels) > labelsMax {
		return fmt.Errorf("invalid rule for %v: expected at most %d labels", r, labelsMax)
	}
	blank := func(c rune) bool { return c == ' ' || c == utf8.RuneError || !unicode.IsPrint(c) }
	for _, l := range labels {
		if name, value, _ := strings.Cut(l, "="); name == "" || value == "" || len(l) > labelMax || strings.ContainsFunc(l, blank) {
			return fmt.Errorf("invalid label %.40q for %v: expected NAME=VALUE, at most %d bytes without spaces", l, r, labelMax)
		}
	}
	for _, l := range r.Forbid {
		if slices.Contains(r.Require, l) || slices.Contains(r.Leaders, l) {
			return fmt.Errorf("invalid rule for %v: %s is forbidden, so it cannot be required or preferred for leaders", r, l)
		}
	}
	return nil
}

// String returns the quoted prefix, which names the rule.
func (r *Rule) String() string { return strconv.Quote(r.Prefix) }

// Summary describes what the rule asks for, such as "3 replicas on nodes with role=events".
func (r *Rule) Summary() string {
	text := "the cluster's replication factor"
	if r.Replicas == 1 {
		text = "1 replica"
	} else if r.Replicas > 1 {
		text = fmt.Sprintf("%d replicas", r.Replicas)
	}
	for _, part := range []struct {
		words  string
		labels []string
	}{{" on nodes with ", r.Require}, {", not on nodes with ", r.Forbid}, {", led by nodes with ", r.Leaders}} {
		if len(part.labels) > 0 {
			text += part.words + strings.Join(part.labels, ",")
		}
	}
	if r.Confines() && r.Fallback {
		text += ", with fallback to excluded nodes"
	}
	return text
}

// Confines reports whether the rule has labels that exclude nodes.
func (r *Rule) Confines() bool { return r != nil && len(r.Require)+len(r.Forbid) > 0 }

// Strict reports whether the rule's keys rather lack a replica than get one on an excluded node.
func (r *Rule) Strict() bool { return r.Confines() && !r.Fallback }

// Excludes reports whether a node with these labels must not get a new replica of the rule's keys.
func (r *Rule) Excludes(labels map[string]string) bool { return r.Strict() && !r.Allows(labels) }

// Allows reports whether a node with these labels is eligible for replicas.
func (r *Rule) Allows(labels map[string]string) bool {
	return r == nil || matches(labels, r.Require) && !slices.ContainsFunc(r.Forbid, func(l string) bool { return has(labels, l) })
}

// HasLeaders reports whether the rule has a leader preference.
func (r *Rule) HasLeaders() bool { return r != nil && len(r.Leaders) > 0 }

// Prefers reports whether the rule wants leaders on a node with these labels.
func (r *Rule) Prefers(labels map[string]string) bool {
	return r.HasLeaders() && matches(labels, r.Leaders) && r.Allows(labels)
}

func has(labels map[string]string, label string) bool {
	name, value, _ := strings.Cut(label, "=")
	return labels[name] == value
}

func matches(labels map[string]string, wanted []string) bool {
	for _, l := range wanted {
		name, _, _ := strings.Cut(l, "=")
		if !slices.Contains(wanted, name+"="+labels[name]) {
			return false
		}
	}
	return true
}
