package catalog

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestRules(t *testing.T) {
	k := New(Bootstrap{})
	setting := func(i int) *pontoonpb.SettingRecord {
		r := rule.Rule{Prefix: fmt.Sprint(i), Replicas: 5}
		return &pontoonpb.SettingRecord{Name: r.Setting(), Value: r.Value()}
	}
	put := func(s *pontoonpb.SettingRecord) error {
		r, _ := k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{PutSetting: s}})
		return r.Err
	}
	if err := put(setting(0)); err != nil || len(k.Rules().All()) != 1 {
		t.Errorf("a restored cluster has the rules %v: %v", k.Rules().All(), err)
	}
	k.sequencer.Holder = 1 // as in a cluster of an earlier release
	if err := k.CheckRule(setting(1)); err == nil || !strings.Contains(err.Error(), "finish-upgrade") || k.Rules() != nil {
		t.Errorf("rules count before the upgrade is finished: %v", err)
	}
	k.Apply(finishing(Features()...))
	if k.CheckRule(setting(1)) != nil || k.CheckRule(&pontoonpb.SettingRecord{Name: "rule/a", Value: []byte("x")}) == nil {
		t.Error("a valid rule is refused, or an invalid one accepted")
	}
	for i := range rule.Max {
		if err := put(setting(i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := put(setting(rule.Max)); !errors.Is(err, ErrTooManyRules) || put(setting(1)) != nil {
		t.Errorf("at the limit, only replacing a rule must work: %v", err)
	}
	if err := put(&pontoonpb.SettingRecord{Name: setting(1).Name}); err != nil {
		t.Fatal(err)
	}
	for _, k := range []*Catalog{k, reloaded(t, k)} {
		if len(k.Settings()) != rule.Max-1 || len(k.Rules().All()) != rule.Max-1 {
			t.Errorf("a removal leaves %d settings and %d rules", len(k.Settings()), len(k.Rules().All()))
		}
	}
}
