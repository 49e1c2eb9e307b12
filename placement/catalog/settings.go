package catalog

import (
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// putSetting changes a setting. A removed one keeps its record, and with it its fencing token.
func (k *Catalog) putSetting(s *pontoonpb.SettingRecord) (Result, []Record) {
	if want := s.GetTenant(); want != nil {
		if t := k.auth.Tenant(want.Prefix); t == nil || t.Deleting || !tenancy.Same(t, want) {
			return Result{Err: tenancy.ErrGone}, nil
		}
		s = &pontoonpb.SettingRecord{Name: s.Name, Value: s.Value} // the condition is not stored
	}
	if rule.IsChange(s.GetName()) && k.Has(FeatureRules) {
		return k.changeRules(s)
	}
	if token := s.GetFencingToken(); token != 0 && token < k.tokens[s.GetName()] {
		return Result{Err: gate.ErrStaleToken}, nil
	}
	k.storeSetting(s)
	k.rulesRead = k.rulesRead && !rule.IsSetting(s.GetName())
	k.settingsVersion++
	return Result{}, []Record{k.counters(), settingRecord(s)}
}

// putSettings applies the settings of an auth command. A removed one leaves no record, because tenants come and go.
func (k *Catalog) putSettings(settings map[string][]byte) (records []Record) {
	if len(settings) == 0 {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if k.lowersDeletion(name, settings[name]) {
			continue
		}
		s := &pontoonpb.SettingRecord{Name: name, Value: settings[name]}
		stored := settingRecord(s)
		if k.storeSetting(s); len(s.Value) == 0 {
			delete(k.settings, name)
			stored.Value = nil
		}
		records = append(records, stored)
		k.rulesRead = k.rulesRead && !rule.IsSetting(name)
	}
	k.settingsVersion++
	return append(records, k.counters())
}

// lowersDeletion reports whether a setting records an earlier deletion of a tenant than the stored one. Concurrent deletions
// can finish in any order.
func (k *Catalog) lowersDeletion(name string, value []byte) bool {
	if name != tenancy.DeletionSetting || !k.Has(FeatureDeletedHistory) {
		return false
	}
	return tenancy.ParseDeletion(value) < tenancy.ParseDeletion(k.settings[name])
}

func (k *Catalog) storeSetting(s *pontoonpb.SettingRecord) {
	k.settings[s.GetName()] = s.GetValue()
	if s.GetFencingToken() == 0 {
		delete(k.tokens, s.GetName())
	} else {
		k.tokens[s.GetName()] = s.GetFencingToken()
	}
}
