package migrate

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/placement/rule"
)

// CheckNotExcluded rejects an import on a node that a strict rule in its settings excludes. Each node computes the initial
// replicas without knowing the labels of the others, so it may get any keys.
func (t *Target) CheckNotExcluded(settings map[string][]byte) error {
	if t.AllowExcluded {
		return nil
	}
	const accept = "pass --allow-excluded-replicas to keep the rule's keys here until the running cluster has moved them"
	for _, r := range rule.FromSettings(settings).All() {
		switch {
		case r.Strict() && len(t.Labels) == 0:
			return fmt.Errorf("the restored placement rule for %v may exclude this node (%s): pass the node's --node-labels, or %s",
				r, r.Summary(), accept)
		case r.Excludes(t.Labels):
			return fmt.Errorf("the restored placement rule for %v excludes this node (%s): restore only on nodes that all rules "+
				"allow, and let the others join afterwards, or %s", r, r.Summary(), accept)
		}
	}
	return nil
}
