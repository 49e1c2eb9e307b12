package catalog

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestLastDeletionNeverDecreases(t *testing.T) {
	k := New(Bootstrap{})
	k.finishUpgrade(Features())
	for _, step := range []struct{ deleted, want ids.Revision }{{20, 20}, {9, 20}, {100, 100}} {
		k.putSettings(map[string][]byte{tenancy.DeletionSetting: tenancy.FormatDeletion(step.deleted)})
		value, _ := k.Setting(tenancy.DeletionSetting)
		if got := tenancy.ParseDeletion(value); got != step.want {
			t.Errorf("after a deletion at %d, the last one is at %d, want %d", step.deleted, got, step.want)
		}
	}
}
