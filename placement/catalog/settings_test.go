package catalog

import (
	"errors"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestFencingTokens(t *testing.T) {
	live, disk := New(Bootstrap{}), NewLoader()
	for _, step := range []struct {
		what, name, value string
		token             uint64
		want              error
	}{
		{"the first change", "a", "1", 5, nil},
		{"its retry", "a", "1", 5, nil},
		{"a stale removal", "a", "", 4, gate.ErrStaleToken},
		{"another setting", "b", "2", 4, nil},
		{"a removal", "a", "", 7, nil},
		{"a stale change of a removed setting", "a", "3", 6, gate.ErrStaleToken},
		{"a change without a token", "a", "4", 0, nil},
		{"any token after that", "a", "5", 1, nil},
	} {
		put := &pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
			PutSetting: &pontoonpb.SettingRecord{Name: step.name, Value: []byte(step.value), FencingToken: step.token},
		}}
		for replica, k := range map[string]*Catalog{"running": live, "restarted": reloaded(t, disk.Catalog())} {
			result, records := k.Apply(put)
			value, _ := k.Setting(step.name)
			if applied := string(value) == step.value; !errors.Is(result.Err, step.want) || applied != (step.want == nil) {
				t.Fatalf("%s on a %s replica: got %v and the value %q, expected %v", step.what, replica, result.Err, value, step.want)
			}
			for _, r := range records {
				if err := disk.Add(r.Key, r.Value); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
}
