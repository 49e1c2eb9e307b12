package main

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
)

// output runs a command that must succeed, and returns its standard output and standard error.
func (h tenantHost) output(args ...string) (stdout, stderr string) {
	h.t.Helper()
	var out, errs strings.Builder
	connection := []string{"--user=root:pw", "--endpoints=" + h.cli.Endpoints()[0]}
	if code := run(slices.Concat(args[:2], connection, args[2:]), strings.NewReader(""), &out, &errs); code != 0 {
		h.t.Fatalf("pontoon %q: code %d\n%s%s", args, code, &out, &errs)
	}
	return out.String(), errs.String()
}

// paste runs the remedies that a command has printed, and checks their number.
func (h tenantHost) paste(printed string, want int) {
	h.t.Helper()
	commands := cmdtest.Paste(h.t, printed)
	if len(commands) != want {
		h.t.Fatalf("got %d commands, want %d, in:\n%s", len(commands), want, printed)
	}
	for _, args := range commands {
		h.output(args...)
	}
}

func TestSavedSettingsKeepAutomaticSizes(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		var saved struct {
			Settings []struct {
				Name, Value string
				Automatic   bool
			}
		}
		automatic := func() bool {
			printed, _ := h.output("balance", "settings", "-o", "json")
			h.must(nil, json.Unmarshal([]byte(printed), &saved))
			return strings.Contains(printed, `"automatic": true`)
		}
		if !automatic() {
			t.Fatal("a new cluster has fixed sizes")
		}
		apply := []string{"balance", "settings", "--yes"}
		for _, s := range saved.Settings {
			apply = append(apply, s.Name+"="+s.Value)
		}
		if said, _ := h.output(apply...); !automatic() || strings.Contains(said, "Warning") {
			t.Errorf("the saved settings have fixed the sizes, or warn:\n%s", said)
		}
		if stored, _ := h.output("cluster", "settings", "-o", "json"); strings.Contains(stored, "repairAfter") {
			t.Errorf("the saved settings have stored a default: %s", stored)
		}
		warning, _ := h.output("balance", "settings", "--yes", "mergeBytes=1MiB")
		if automatic() {
			t.Error("a size that is set explicitly is not applied")
		}
		unrelated, _ := h.output("balance", "settings", "--yes", "repairAfter=10m")
		h.paste(unrelated, 0)
		h.paste(warning, 1)
		if !automatic() {
			t.Error("the remedy has not restored automatic sizes")
		}
	})
}

// TestRetentionForTenants follows the advice of tenant create.
func TestRetentionForTenants(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		h.run(0, "tenant create blue", "pontoon cluster retention 10m")
		h.run(0, "cluster retention", "retention off")
		for _, invalid := range []string{"10", "0", "0s", "1h 2h", "500ms", "1h --revisions 5", "--revisions 0"} {
			h.run(2, "cluster retention --yes "+invalid, "invalid retention")
		}
		h.run(2, "cluster retention 10m", "--yes")
		h.run(0, "cluster retention 10m --dry-run", "default -> 10m")
		h.run(0, "cluster retention 10m --yes -o json", `"applied": true`)
		h.run(0, "cluster retention -o json", `"retentionSeconds": 600`)
		h.run(0, "audit", "RetentionSet")
		if _, warning := h.output("tenant", "create", "green"); warning != "" {
			t.Errorf("with a retention: %s", warning)
		}
		h.run(0, "tenant delete green --yes", "after the retention of 10m has passed")
	})
	withTenantHost(t, "", func(h tenantHost) {
		if _, warning := h.output("tenant", "create", "blue"); warning != "" {
			t.Errorf("with automatic compaction: %s", warning)
		}
	}, "--auto-compaction-mode=revision", "--auto-compaction-retention=1000")

	var said strings.Builder
	code := run([]string{"dev", "--client-port=0", "--auto-compaction-retention=soon"}, strings.NewReader(""), &said, &said)
	if code != 2 || !strings.Contains(said.String(), `invalid duration "soon"`) {
		t.Errorf("got code %d and %q", code, said.String())
	}
}

// TestOperatorSeesLastBackup: an operator may not list the schedules, so status must show them.
func TestOperatorSeesLastBackup(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		h.must(h.cli.UserAdd(t.Context(), "oncall", "pw"))
		h.must(h.cli.UserGrantRole(t.Context(), "oncall", auth.OperatorRole))
		h.run(0, "backup create $DIR", "")
		oncall := h.as("oncall")
		oncall.run(0, "cluster status", "History    retention off")
		oncall.run(0, "cluster status", "ago, of revision")
		oncall.run(0, "cluster status -o json", `"lastBackup": ".*ago, of revision`)
		oncall.run(1, "cluster retention 1h --dry-run", "requires the root role")
	})
}
