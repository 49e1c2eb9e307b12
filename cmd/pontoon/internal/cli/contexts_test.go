package cli

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// withoutContexts gives a test its own, empty configuration directory.
func withoutContexts(t *testing.T) {
	for _, name := range []string{"XDG_CONFIG_HOME", "HOME", "AppData"} {
		t.Setenv(name, t.TempDir())
	}
}

func runContext(t *testing.T, code int, args string) string {
	t.Helper()
	var out strings.Builder
	if got := Run(NewRoot(ContextCommand()), strings.Fields("context "+args), strings.NewReader(""), &out, &out); got != code {
		t.Fatalf("context %s: exit code %d, want %d\n%s", args, got, code, &out)
	}
	return out.String()
}

func TestContextSelection(t *testing.T) {
	withoutContexts(t)
	nodes := map[string]*fakeNode{"prod": {cluster: 0xaa}, "test": {cluster: 0xbb}}
	prod, test := serveNode(t, nodes["prod"]), serveNode(t, nodes["test"])
	runContext(t, 0, "add prod --user alice:secret --endpoints "+prod)
	runContext(t, 0, "use prod")
	runContext(t, 0, "add test --endpoints "+test)
	for _, tc := range []struct{ variable, args, changes, says string }{
		{"", "--password secret", "prod", "Cluster: prod at " + prod + " (ID aa)\n"},
		{"", "--user bob:pw", "prod", "Cluster: prod at"},
		{"", "--context test", "test", "Cluster: test at " + test + " (ID bb)\n"},
		{"PONTOON_CONTEXT=test", "", "test", "Cluster: test at"},
		{"PONTOON_CONTEXT=prod", "--context test", "test", "Cluster: test at"},
		// With the user of prod, these would need a password.
		{"", "--endpoints " + test, "test", "Cluster: " + test + " (ID bb)\n"},
		{"ETCDCTL_ENDPOINTS=" + test, "", "test", "Cluster: " + test},
		{"PONTOON_CONTEXT=prod", "--endpoints " + test, "test", "Cluster: " + test},

		{"", "--context test --endpoints " + test, "", "cannot be combined"},
		{"ETCDCTL_ENDPOINTS=" + prod, "--context test", "", "cannot be combined"},
		{"", "--context=", "", "invalid --context"},
		{"", "--context typo", "", "not found"},
	} {
		t.Run("", func(t *testing.T) {
			if name, value, ok := strings.Cut(tc.variable, "="); ok {
				t.Setenv(name, value)
			}
			said, err := runChange(t, putOften, strings.Fields(tc.args)...)
			if said = fmt.Sprint(said, err); !strings.Contains(said, tc.says) {
				t.Errorf("%+v: %s", tc, said)
			}
			for name, n := range nodes {
				if changed := n.puts.Swap(0) > 0; changed != (name == tc.changes) {
					t.Errorf("%+v: %s was changed: %v", tc, name, changed)
				}
			}
		})
	}
}

func TestContextRequiresItsCluster(t *testing.T) {
	withoutContexts(t)
	replaced := &fakeNode{cluster: 0xbb}
	err := editContexts(func(f *contextFile) error {
		f.Current, f.Contexts = "prod", []namedContext{{Name: "prod", ClusterID: "aa", Endpoints: []string{serveNode(t, replaced)}}}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	_, err = runChange(t, putOften)
	if !strings.Contains(fmt.Sprint(err), "cluster bb, but context prod to cluster aa") || replaced.puts.Load() > 0 {
		t.Errorf("%d puts, and the error %v", replaced.puts.Load(), err)
	}
}

func TestContextCommands(t *testing.T) {
	withoutContexts(t)
	endpoint := serveNode(t, &fakeNode{cluster: 0xaa})
	for _, step := range []struct {
		args string
		code int
		says string
	}{
		{"list -o json", 0, `"contexts": []`},
		{"add a,b", 2, "invalid name"},
		{"add prod --user alice:secret --endpoints " + endpoint, 0, "cluster aa"},
		{"add prod --endpoints " + endpoint, 1, "already exists"},
		{"use test", 2, "not found"},
		{"use prod", 0, "prod"},
		{"list", 0, "*"},
		{"list -o json", 0, `"user": "alice"`},
		{"remove prod", 0, "Removed"},
		{"list -o json", 0, `"current": ""`},
	} {
		if said := runContext(t, step.code, step.args); !strings.Contains(said, step.says) {
			t.Errorf("context %s does not say %q:\n%s", step.args, step.says, said)
		}
		path, _ := contextsPath()
		if stored, _ := os.ReadFile(path); strings.Contains(string(stored), "secret") {
			t.Fatalf("the file has the password:\n%s", stored)
		}
	}
	path, _ := contextsPath()
	if err := os.WriteFile(path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	runContext(t, 1, "list")
	if _, err := runChange(t, putOften, "--endpoints", endpoint); err != nil {
		t.Errorf("a damaged file stops a command that names its endpoints: %v", err)
	}
}
