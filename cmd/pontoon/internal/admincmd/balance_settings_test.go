package admincmd

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/setting"
)

// Scripts save the output of balance settings, and pass the values back later.
func TestPrintedSettingsAreAccepted(t *testing.T) {
	for _, s := range (replication{}).table().Settings {
		f, r := setting.Named(s.Name), replication{set: settingsOfBalance{s.Name: []byte("77")}}
		if err := r.change(f, s.Value); err != nil || f.DefaultText != "" && r.text(f) != s.Value {
			t.Errorf("%s=%s: stored %s, error %v", s.Name, s.Value, r.set[s.Name], err)
		}
	}
}
