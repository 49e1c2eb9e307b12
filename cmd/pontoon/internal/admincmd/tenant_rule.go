package admincmd

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// nodeNameLabel is the label by which a suggested rule selects nodes. A label for each tenant would exceed a node's limit.
const nodeNameLabel = "node-name"

// suggestRule adds the commands that keep a tenant's keys on the nodes of its largest range. Placement has spread that
// range across failure domains, and it needs no copy.
func (l *tenantLayout) suggestRule(p *tenantPlacement) {
	advise := func(format string, args ...any) { p.Advice = append(p.Advice, fmt.Sprintf(format, args...)) }
	prefix := string(l.tenant.Prefix)
	for _, r := range l.rules.All() {
		if r.Prefix != prefix && strings.HasPrefix(r.Prefix, prefix) {
			advise("The keys under %v have a rule of their own, which has to require the same nodes.", r)
		}
	}

	current := l.prefixRule()
	voters := l.votersToKeep(current)
	if len(voters) == 0 {
		return
	}
	var labels, commands []string
	for _, n := range voters {
		value := n.Node.Labels[nodeNameLabel]
		if value == "" {
			value = l.nodeName(n)
			commands = append(commands, fmt.Sprintf("pontoon node label %s %s=%s --yes", value, nodeNameLabel, value))
		}
		labels = append(labels, nodeNameLabel+"="+value)
	}

	suggested := narrowedRule(current, prefix, labels)
	hasOwnRule := current != nil && current.Prefix == prefix
	switch err := suggested.Check(); {
	case err != nil:
		advise("No rule can keep its keys on fewer nodes: %v.", err)
	case !hasOwnRule && len(l.rules.All()) >= rule.Max:
		advise("It cannot have a rule of its own, because the cluster has the maximum of %d.", rule.Max)
	case hasOwnRule && bytes.Equal(current.Value(), suggested.Value()) && len(commands) == 0:
		// It has this rule already, so only the rules of longer prefixes have to change.
	default:
		advise("If it is busy, keep its keys on the nodes of its largest range, or on others in different zones:")
		p.Commands = append(commands, ruleSetCommand(l.tenant, suggested))
	}
}

// prefixRule returns the rule with the longest prefix that covers the whole tenant, or nil.
func (l *tenantLayout) prefixRule() *rule.Rule {
	return l.rules.Of(&ids.Descriptor{Span: l.span})
}

// votersToKeep returns the voters of the largest range that follows a rule and has no replica that is about to move.
func (l *tenantLayout) votersToKeep(r *rule.Rule) []*pontoonpb.NodeStanding {
	for _, d := range l.ranges {
		_, rules := l.rules.Within(d.Span.Intersect(l.span))
		voters := l.votersOf(d, r)
		if slices.Contains(rules, r) && len(voters) == len(d.Replicas) {
			return voters
		}
	}
	return nil
}

// narrowedRule returns a rule for a prefix that allows only the nodes with one of some labels. Rules inherit nothing, so
// it repeats the current one, which may be nil.
func narrowedRule(current *rule.Rule, prefix string, labels []string) *rule.Rule {
	var r rule.Rule
	if current != nil {
		r = *current
	}
	namesNode := func(label string) bool { return strings.HasPrefix(label, nodeNameLabel+"=") }
	r.Prefix = prefix
	r.Require = append(slices.DeleteFunc(slices.Clone(r.Require), namesNode), labels...)
	// The rule has no spare node, so only a fallback replaces a lost replica. But that may use any node, so keys that a
	// strict rule confines must not get one.
	r.Fallback = !current.Strict()
	return &r
}

// ruleSetCommand returns the shell command that gives a tenant a rule.
func ruleSetCommand(tenant *pontoonpb.AuthTenant, r *rule.Rule) string {
	words := []string{"pontoon rule set --tenant", cli.ShellQuote(tenancy.Label(tenant))}
	if r.Replicas > 0 {
		words = append(words, "--replicas", strconv.Itoa(r.Replicas))
	}
	addLabels := func(flag string, labels []string) {
		if len(labels) > 0 {
			words = append(words, flag, cli.ShellQuote(listFlagValue(labels)))
		}
	}
	addLabels("--require", r.Require)
	addLabels("--forbid", r.Forbid)
	addLabels("--leaders", r.Leaders)
	if r.Fallback {
		words = append(words, "--fallback")
	}
	return strings.Join(words, " ")
}

// listFlagValue encodes the value of a list flag, which pflag reads as CSV.
func listFlagValue(items []string) string {
	var line strings.Builder
	_ = csv.NewWriter(&line).WriteAll([][]string{items}) // a strings.Builder cannot fail
	return strings.TrimSuffix(line.String(), "\n")
}
