package recipes

import (
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/history"
)

// TestPlantedSums: the checks of counters and accounts find planted errors, and find nothing in correct
// histories.
func TestPlantedSums(t *testing.T) {
	put := func(key, value string, mod, create, version int64) history.Event {
		return history.Event{Key: key, Value: value, Mod: mod, Create: create, Version: version}
	}
	good := []history.Event{
		put("account/0", "1000 #1", 2, 2, 1), put("account/1", "1000 #2", 2, 2, 1),
		put("account/2", "1000 #3", 2, 2, 1), put("account/3", "1000 #4", 2, 2, 1),
		put("count/lock/0", "1", 3, 3, 1),
		put("account/0", "900 #5", 4, 2, 2), put("account/3", "1100 #6", 4, 2, 2),
		put("count/lock/0", "2", 5, 3, 2),
	}
	ops := []history.Op{
		{Kind: history.Put, Key: "account/0", Value: "1000 #1", Outcome: history.OK, Changed: true, Revision: 2, Began: 1, Ended: 2,
			More: []history.KV{{Key: "account/1", Value: "1000 #2"}, {Key: "account/2", Value: "1000 #3"}, {Key: "account/3", Value: "1000 #4"}}},
		{Kind: history.CAS, Key: "account/0", Value: "900 #5", Outcome: history.Unknown, Began: 3, Ended: 4, IfMod: 2,
			More: []history.KV{{Key: "account/3", Value: "1100 #6"}}, IfMore: []history.KV{{Key: "account/3", Mod: 2}}},
	}
	for _, tc := range []struct {
		name, rule string
		plant      func(e []history.Event) []history.Event
	}{
		{"nothing", "", func(e []history.Event) []history.Event { return e }},
		{"a transfer that did not happen", "", func(e []history.Event) []history.Event { return slices.Delete(e, 5, 7) }},
		{"half a transfer", "sum", func(e []history.Event) []history.Event { return slices.Delete(e, 6, 7) }},
		{"a transfer in two revisions", "sum", func(e []history.Event) []history.Event { e[6].Mod++; return e }},
		{"an account that is gone", "sum", func(e []history.Event) []history.Event { e[6].Deleted, e[6].Value = true, ""; return e }},
		{"a counter that two have read", "alone", func(e []history.Event) []history.Event { e[7].Value = "1"; return e }},
	} {
		events := tc.plant(slices.Clone(good))
		found := append(checkCounters(events), checkMoney(events, ops)...)
		switch {
		case tc.rule == "" && len(found) > 0:
			t.Errorf("%s: %v", tc.name, found)
		case tc.rule != "" && !slices.ContainsFunc(found, func(v history.Violation) bool { return v.Rule == tc.rule }):
			t.Errorf("%s: found %v, not a violation of %s", tc.name, found, tc.rule)
		}
	}
}
