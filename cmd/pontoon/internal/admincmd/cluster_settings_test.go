package admincmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	"github.com/pontoon-kv/pontoon/placement/overview"
)

func TestWarningsOfSettings(t *testing.T) {
	for name, want := range map[string]string{
		"custom":                     "has no effect",
		gate.ClosedSetting + "a":     "cannot continue",
		gate.FenceSetting + "a.1":    "",
		overview.CorruptPrefix + "3": "",
	} {
		var out strings.Builder
		warnOfSetting(&out, name, "")
		if got := out.String(); !strings.Contains(got, want) || (got == "") != (want == "") || strings.Count(got, "Warning") > 1 {
			t.Errorf("%s: got %q, expected %q", name, got, want)
		}
	}
}
