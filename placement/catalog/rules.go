package catalog

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Rules returns the effective placement rules. Those of a restored cluster apply even before its first leader has
// enabled the features.
func (k *Catalog) Rules() *rule.Set {
	if !k.Has(FeatureRules) && !k.IsNew() {
		return nil
	}
	if !k.rulesRead {
		k.rules, k.rulesRead = rule.FromSettings(k.settings), true
	}
	return k.rules
}

// CheckRule returns why a change of rules must not be proposed, or nil. This is not part of Apply, because the
// replicas of other releases would decide differently.
func (k *Catalog) CheckRule(s *pontoonpb.SettingRecord) error {
	if err := k.needs(FeatureRules); err != nil {
		return err
	}
	changes, err := rule.Expand(s.GetName(), s.GetValue())
	for name, value := range changes {
		if err == nil && len(value) > 0 {
			err = checkNewRule(name, value)
		}
	}
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "pontoon: %v", err)
	}
	return nil
}

// checkNewRule also rejects a label with a comma, which matches no node. Stored rules may have one, and stay in force.
func checkNewRule(name string, value []byte) error {
	r, err := rule.Parse(name, value)
	if err != nil {
		return err
	}
	for _, label := range slices.Concat(r.Require, r.Forbid, r.Leaders) {
		if strings.Contains(label, ",") {
			return fmt.Errorf("invalid label %q for %v: expected one NAME=VALUE per list entry", label, r)
		}
	}
	return nil
}

// ErrTooManyRules is the error for a rule beyond the limit.
var ErrTooManyRules = status.Errorf(codes.FailedPrecondition,
	"pontoon: a cluster can have at most %d placement rules: remove one first", rule.Max)

// changeRules applies all the rule changes of a setting, or none. A removed rule leaves no record, so the number of
// records is bounded too.
func (k *Catalog) changeRules(s *pontoonpb.SettingRecord) (Result, []Record) {
	changes, err := rule.Expand(s.GetName(), s.GetValue())
	if err != nil {
		return Result{Err: status.Errorf(codes.InvalidArgument, "pontoon: %v", err)}, nil
	}
	after := maps.Clone(k.settings)
	var records []Record
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		stored := settingRecord(&pontoonpb.SettingRecord{Name: name, Value: changes[name]})
		if after[name] = changes[name]; len(changes[name]) == 0 {
			delete(after, name)
			stored.Value = nil
		}
		records = append(records, stored)
	}
	if countRules(after) > max(rule.Max, countRules(k.settings)) {
		return Result{Err: ErrTooManyRules}, nil
	}
	k.settings, k.rulesRead = after, false
	k.settingsVersion++
	return Result{}, append(records, k.counters())
}

func countRules(settings map[string][]byte) (count int) {
	for name, value := range settings {
		if rule.IsSetting(name) && len(value) > 0 {
			count++
		}
	}
	return count
}
