package catalog

import (
	"github.com/pontoon-kv/pontoon/internal/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Rules returns the placement rules in force. Those of a restored cluster count before its first leader has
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

// CheckRule returns why a rule's setting must not be proposed, or nil. This is not part of Apply, because the
// replicas of other releases would decide differently.
func (k *Catalog) CheckRule(s *pontoonpb.SettingRecord) error {
	if err := k.needs(FeatureRules); err != nil || len(s.GetValue()) == 0 {
		return err
	}
	if _, err := rule.Parse(s.GetName(), s.GetValue()); err != nil {
		return status.Errorf(codes.InvalidArgument, "pontoon: %v", err)
	}
	return nil
}

// ErrTooManyRules is the error for a rule beyond the limit.
var ErrTooManyRules = status.Errorf(codes.FailedPrecondition,
	"pontoon: a cluster can have at most %d placement rules: remove one first", rule.Max)

// putSetting changes a setting. A removed rule leaves no record, so the number of records is bounded too.
func (k *Catalog) putSetting(s *pontoonpb.SettingRecord) (Result, []Record) {
	name, stored := s.GetName(), settingRecord(s)
	isRule := rule.IsSetting(name) && k.Has(FeatureRules)
	switch {
	case isRule && len(s.GetValue()) == 0:
		delete(k.settings, name)
		stored.Value = nil
	case isRule && len(k.settings[name]) == 0 && k.storedRules() >= rule.Max:
		return Result{Err: ErrTooManyRules}, nil
	default:
		k.settings[name] = s.GetValue()
	}
	k.rulesRead = k.rulesRead && !rule.IsSetting(name)
	k.settingsVersion++
	return Result{}, []Record{k.counters(), stored}
}

func (k *Catalog) storedRules() (count int) {
	for name, value := range k.settings {
		if rule.IsSetting(name) && len(value) > 0 {
			count++
		}
	}
	return count
}
