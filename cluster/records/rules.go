package records

import (
	"bytes"
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
)

// RuleSet implements the admin call.
func (s *Service) RuleSet(ctx context.Context, by setting.Caller, r *pontoonpb.RuleSetRequest) (*pontoonpb.RuleSetResponse, error) {
	asked := rule.Batch{Remove: slices.Compact(slices.Sorted(slices.Values(r.Remove)))}
	for _, m := range r.Set {
		if slices.Contains(asked.Remove, m.Prefix) {
			return nil, invalid("invalid request: expected the rule for %q to be either set or removed", m.Prefix)
		}
		asked.Set = append(asked.Set, rule.Rule{
			Prefix: m.Prefix, Replicas: int(m.Replicas), Require: m.Require, Forbid: m.Forbid, Leaders: m.Leaders, Fallback: m.Fallback,
		})
	}
	if err := setting.Check(rule.BatchSetting, asked.Value()); err != nil {
		return nil, setting.Invalid(err)
	}
	resp := &pontoonpb.RuleSetResponse{}
	var err error
	resp.Effects, err = s.change(ctx, placementScope, r.Preview, func(d *draft) error {
		current := rule.FromSettings(d.before)
		batch := rule.Batch{Remove: asked.Remove}
		resp.Unchanged = nil
		for _, set := range asked.Set {
			if describeRule(d, current, &set) {
				batch.Set = append(batch.Set, set)
			} else {
				resp.Unchanged = append(resp.Unchanged, set.Prefix)
			}
		}
		for _, prefix := range asked.Remove {
			old := ruleOf(current, prefix)
			if old == nil || old.Prefix != prefix {
				return refuse(codes.NotFound, "there is no rule for %q; see pontoon rule list", prefix)
			}
			d.say("The rule for %v (%s) will be removed.", old, old.Summary())
		}
		if len(batch.Set)+len(batch.Remove) == 0 {
			d.say("The cluster already has these rules; nothing was changed.")
			return nil
		}
		if err := d.put(rule.BatchSetting, batch.Value()); err != nil {
			return err
		}
		return s.judgePlacement(ctx, d, by, r.Force, r.Preview)
	})
	return resp, err
}

// ruleOf returns the rule that a prefix follows: its own, that of a shorter prefix, or nil.
func ruleOf(rules *rule.Set, prefix string) *rule.Rule {
	return rules.Of(&ids.Descriptor{Span: ids.Span{Start: ids.UserKey([]byte(prefix))}})
}

// describeRule says what setting a rule changes, and reports whether it changes anything.
func describeRule(d *draft, current *rule.Set, r *rule.Rule) bool {
	switch old := ruleOf(current, r.Prefix); {
	case old == nil:
		d.say("%v will have %s.", r, r.Summary())
	case old.Prefix != r.Prefix:
		d.say("%v will have %s. It inherits nothing from the rule for %v (%s).", r, r.Summary(), old, old.Summary())
	case bytes.Equal(old.Value(), r.Value()):
		return false
	default:
		d.say("%v will have %s (now: %s).", r, r.Summary(), old.Summary())
	}
	return true
}
