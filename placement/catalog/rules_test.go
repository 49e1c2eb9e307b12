package catalog

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/rule"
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

// TestRuleBatch: a batch takes effect as a whole, or not at all.
func TestRuleBatch(t *testing.T) {
	k := New(Bootstrap{})
	k.Apply(finishing(Features()...))
	record := func(b rule.Batch) *pontoonpb.SettingRecord {
		return &pontoonpb.SettingRecord{Name: rule.BatchSetting, Value: b.Value()}
	}
	put := func(b rule.Batch) error {
		r, _ := k.Apply(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{PutSetting: record(b)}})
		return r.Err
	}
	var many []rule.Rule
	for i := range rule.Max {
		many = append(many, rule.Rule{Prefix: fmt.Sprint(i)})
	}
	if k.CheckRule(record(rule.Batch{Set: []rule.Rule{{Prefix: "a"}, {Prefix: "b", Replicas: 99}}})) == nil {
		t.Error("a batch with an invalid rule is accepted")
	}
	if err := put(rule.Batch{Set: []rule.Rule{{Prefix: "a"}}}); err != nil {
		t.Fatal(err)
	}
	if err := put(rule.Batch{Set: many}); !errors.Is(err, ErrTooManyRules) || len(k.Rules().All()) != 1 {
		t.Errorf("a batch beyond the limit leaves %d rules: %v", len(k.Rules().All()), err)
	}
	if err := put(rule.Batch{Set: many, Remove: []string{"a"}}); err != nil || len(reloaded(t, k).Settings()) != rule.Max {
		t.Errorf("a batch up to the limit leaves %d settings: %v", len(k.Settings()), err)
	}
}

// TestStrictRulesWaitForUpgrade: a replica of 0.8.0 would reject a batch that the others apply.
func TestStrictRulesWaitForUpgrade(t *testing.T) {
	strict := rule.Rule{Prefix: "a", Forbid: []string{"zone=a"}}
	fallback := rule.Rule{Prefix: "b", Forbid: []string{"zone=a"}, Fallback: true}
	plain := rule.Rule{Prefix: "c", Replicas: 5}
	batch := func(rules ...rule.Rule) []byte { return (&rule.Batch{Set: rules}).Value() }
	for _, tc := range []struct {
		name  string
		value []byte
		waits bool
	}{
		{strict.Setting(), strict.Value(), true},
		{strict.Setting(), nil, false},
		{fallback.Setting(), fallback.Value(), false},
		{rule.BatchSetting, batch(plain, strict), true},
		{rule.BatchSetting, batch(plain, fallback), false},
		{rule.BatchSetting, []byte(`{"set":[{"prefix":"a","fallback":true}]}`), true},
		{rule.BatchSetting, []byte(`{"set":[{"prefix":"a","Fallback":null}]}`), true},
	} {
		set := &pontoonpb.SettingRecord{Name: tc.name, Value: tc.value}
		required := Required(&pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutSetting{PutSetting: set}})
		if err := Check(required, []string{FeatureRules}); (err != nil) != tc.waits {
			t.Errorf("%s = %s: %v", tc.name, tc.value, err)
		}
	}
}
