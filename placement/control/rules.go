package control

import (
	"fmt"
	"maps"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// ruleReport lists the placement rules, or previews changes of them. A preview fails if the changes would.
func (s *Service) ruleReport(q *pontoonpb.RuleQuery) (*pontoonpb.PlanReply, error) {
	c, out := s.cluster(), &pontoonpb.PlanReply{}
	s.describeNodes(c, out)
	if len(q.GetSuppose()) == 0 {
		out.Rules = overview.Rules(c)
		return out, nil
	}
	settings := map[string][]byte{}
	for _, r := range c.Settings.Rules.All() {
		settings[r.Setting()] = r.Value()
	}
	for _, set := range q.GetSuppose() {
		if !rule.IsChange(set.GetName()) {
			return nil, setting.Invalid(fmt.Errorf("invalid preview: the setting %q is not a placement rule", set.GetName()))
		}
		if err := s.checkSetting(set); err != nil {
			return nil, err
		}
		changes, _ := rule.Expand(set.GetName(), set.GetValue()) // checked above
		maps.Copy(settings, changes)
	}
	if maps.DeleteFunc(settings, func(_ string, value []byte) bool { return len(value) == 0 }); len(settings) > rule.Max {
		return nil, catalog.ErrTooManyRules
	}
	out.Rules = overview.PreviewRules(c, rule.FromSettings(settings))
	return out, nil
}
