package admincmd

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

func TestSimulateCommand(t *testing.T) {
	longtest.Skip(t)
	file := func(name, text string) string {
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	small := "about: three nodes\nsettings: {paused: [merge]}\nnodes: [{count: 3}]\nranges: {count: 10, size: 1MiB}\n"
	for _, tc := range []struct {
		args string
		code int
		want []string
	}{
		{"balance simulate", 0, []string{"half-empty", "thousand-nodes"}},
		{"balance simulate " + file("good.yaml", small), 0, []string{"3 nodes, 12 ranges", "REPLICA SKEW", "ok"}},
		{"balance simulate -o json " + file("good.yaml", small), 0, []string{`"findings"`, `"samples"`}},
		{"balance simulate " + file("hard.yaml", small+"expect: {ranges: 100}\n"), 1, []string{"FAILED", "did not meet its expectations"}},
		{"balance simulate " + file("bad.yaml", small+"nods: 3\n"), 2, []string{"bad.yaml", "nods"}},
		{"balance simulate half-full", 2, []string{`unknown scenario "half-full"`, "half-empty"}},
		{"balance simulate -o xml half-empty", 2, []string{"expected table or json"}},
	} {
		var out, errs strings.Builder
		if code := run(strings.Fields(tc.args), strings.NewReader(""), &out, &errs); code != tc.code {
			t.Errorf("pontoon %s: code %d, want %d: %s", tc.args, code, tc.code, errs.String())
		}
		for _, w := range tc.want {
			if all := out.String() + errs.String(); !strings.Contains(all, w) {
				t.Errorf("pontoon %s: no %q in\n%s", tc.args, w, all)
			}
		}
		if strings.Contains(tc.args, "json") && !json.Valid([]byte(out.String())) {
			t.Errorf("pontoon %s: not JSON:\n%s", tc.args, out.String())
		}
	}
}
