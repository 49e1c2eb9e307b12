package admincmd

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// ruleToleranceView is the fault tolerance of the keys that follow one rule.
type ruleToleranceView struct {
	Prefix    string       `json:"prefix"`
	Replicas  uint32       `json:"replicas"`
	Tolerance uint32       `json:"tolerance"`
	Domains   []domainView `json:"failureDomains,omitempty"`

	text string
}

func newRuleToleranceViews(t *pontoonpb.FaultTolerance) (out []ruleToleranceView) {
	for _, r := range t.GetRules() {
		of := r.GetTolerance()
		out = append(out, ruleToleranceView{r.Prefix, r.Replicas, of.GetNodes(), newDomainViews(of), of.GetText()})
	}
	return out
}

// tolerance prints what the whole cluster tolerates, and below it what the keys of each rule do.
func (p *page) tolerance(overall string, rules []ruleToleranceView, wide bool) {
	p.entry("Tolerates", overall)
	prefixes, named := make([]string, len(rules)), 3
	for i, r := range rules {
		prefixes[i] = r.Prefix
	}
	if wide {
		named = len(rules)
	}
	groups := rule.Groups(prefixes, named, func(i int) string {
		return fmt.Sprintf("(%s): %s", humanize.Count(rules[i].Replicas, "replica"), rules[i].text)
	})
	if len(groups) < 2 { // it would repeat the line above
		return
	}
	for _, g := range groups {
		p.entry("", g.Keys+" "+g.Text)
	}
}
