package main

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cmdtest"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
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

func (h tenantHost) storedRules() string {
	resp, err := pontoonpb.NewAdminClient(h.cli.ActiveConnection()).Settings(h.t.Context(), &pontoonpb.SettingsRequest{Linearizable: true})
	h.must(resp, err)
	var rules []string
	for _, s := range resp.Settings {
		if rule.IsSetting(s.Name) && len(s.Value) > 0 {
			rules = append(rules, string(s.Value))
		}
	}
	slices.Sort(rules)
	return strings.Join(rules, "\n")
}

func TestTenantDeletePrintsItsRules(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue green plain", func(h tenantHost) {
		h.output("rule", "set", "/blue/", "--replicas=1", "--forbid=region=us,region=ap", "--leaders=zone=a", "--yes")
		h.output("rule", "set", "/blue/it's $HOME", `--require="tier=""b"`, "--force", "--yes")
		h.output("rule", "set", `/blue/\x00\\`, "--yes")
		h.output("rule", "set", "/green/", "--replicas=1", "--yes")
		before := h.storedRules()

		if _, warning := h.output("tenant", "delete", "plain", "--yes"); warning != "" {
			t.Errorf("a tenant without rules: %s", warning)
		}
		result, warning := h.output("tenant", "delete", "blue", "--yes", "-o", "json")
		if !json.Valid([]byte(result)) || strings.Contains(result, "rule set") {
			t.Errorf("the warning has changed the result: %s", result)
		}
		h.create("blue")
		h.paste(warning, 3)
		if after := h.storedRules(); after != before {
			t.Errorf("got the rules\n%s\nwant\n%s", after, before)
		}
	})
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

func TestNamespaceSetWarnsOfFormerMembers(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		ctx := t.Context()
		const odd = "-o'neil $x"
		join := func(user, prefix string) (warning string) {
			h.must(h.cli.UserAdd(ctx, user, "pw"))
			_, warning = h.output("tenant", "namespace", "set", "--yes", "--", user, prefix)
			return warning
		}
		h.paste(join(odd, "/blue/"), 0)
		h.must(h.cli.UserDelete(ctx, "blue"))
		h.must(h.cli.UserDelete(ctx, odd))

		warning := join("next", "/blue/")
		h.run(0, "tenant namespace set next --tenant blue --dry-run", "warning: .*members: .*, blue")
		h.paste(warning, 2)
		h.must(h.cli.UserAdd(ctx, "blue", "pw"))
		h.must(h.cli.UserAdd(ctx, odd, "pw"))
		h.run(0, "tenant namespace list", `\AUSER.*\nnext .*\n\z`)

		// A new user takes over an unnamed tenant without its members.
		join("first", "/unnamed/")
		h.must(h.cli.UserDelete(ctx, "first"))
		h.paste(join("second", "/unnamed/"), 0)
		h.must(h.cli.UserAdd(ctx, "first", "pw"))
		h.run(0, "tenant namespace list", `\AUSER.*\nnext .*\nsecond .*\n\z`)
	})
}

// TestDevTakesCompactionFlags follows the advice of tenant create.
func TestDevTakesCompactionFlags(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		h.run(0, "tenant create blue", "--auto-compaction-retention")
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
