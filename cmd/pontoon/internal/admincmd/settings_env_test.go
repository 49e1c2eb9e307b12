package admincmd

import (
	"strings"
	"testing"
)

// TestSettingsUseEnvironment checks that a change goes to the cluster that the environment names, and not to
// the default endpoint, where another cluster may run.
func TestSettingsUseEnvironment(t *testing.T) {
	t.Setenv("PONTOON_ENDPOINTS", newFakeCluster().serve(t))
	for _, line := range []string{"balance settings splitBytes=128MiB --dry-run", "cluster settings x=1 --dry-run"} {
		var out strings.Builder
		if code := run(strings.Fields(line), strings.NewReader(""), &out, &out); code != 0 {
			t.Errorf("%s: exit code %d: %s", line, code, out.String())
		}
	}
}
