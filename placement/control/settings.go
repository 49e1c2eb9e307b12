package control

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// SettingsOf returns the rebalancing settings, given the values of setting.Balance and setting.Leaders. An operator's
// settings take precedence over the configured ones. The result is always usable: the error describes the invalid
// fields, which are ignored.
func SettingsOf(configured balancer.Settings, raw, choice []byte) (balancer.Settings, error) {
	set := configured
	if len(raw) == 0 {
		return withChoice(set, choice), nil
	}
	set.Paused, set.SpreadBy = maps.Clone(set.Paused), slices.Clone(set.SpreadBy) // decoding modifies both in place
	stored := setting.ParseBalance(raw)
	valid, _ := json.Marshal(stored.Valid) // it was JSON before
	err := json.Unmarshal(valid, &set)
	return withChoice(set, choice), errors.Join(append(stored.Invalid, err)...)
}

func (s *Service) settings(b *catalog.Catalog) balancer.Settings {
	raw, _ := b.Setting(setting.Balance)
	choice, _ := b.Setting(setting.Leaders)
	set, _ := SettingsOf(s.cfg.Balance, raw, choice) // status reports invalid fields
	set.Home, set.FollowMembers = s.cfg.Node, followsMembers(b)
	set.Rules = b.Rules()
	set.OnDemand = set.SplitBytes == 0 && set.MergeBytes == 0
	return set
}

// checkSetting returns why the change of a setting must not be proposed, or nil.
func (s *Service) checkSetting(set *pontoonpb.SettingRecord) error {
	if !s.replica.Leads() { // a follower's catalog may be stale
		return s.replica.NotLeader()
	}
	var err error
	k := s.replica.Catalog()
	stored := k.Settings()
	if rule.IsChange(set.GetName()) {
		err = k.CheckRule(set)
	}
	if err != nil {
		return err
	}
	return setting.Admit(set.GetName(), set.GetValue(), stored)
}
