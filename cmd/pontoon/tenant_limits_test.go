package main

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestTenantSet(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		h.run(0, "quota set --for-user blue --writes 7", "")
		h.run(0, "tenant set blue --bytes 1GiB --leases 5 --dry-run", "will be limited to 1.0 GiB, 5 leases")
		h.run(0, "tenant create blue -o json", `"limits": \{\}`)
		h.run(0, "tenant set blue --bytes 1GiB --leases 5", `Tenant blue at /blue/ is limited to 1.0 GiB, 5 leases\.`)
		h.run(2, "tenant set blue --keys 9 --leases -1", "invalid limit")
		h.run(0, "quota set --tenant blue --writes 100", `limited to 1.0 GiB, 100 writes per second, 5 leases\.`)
		h.run(0, "tenant show blue", `(?s)Bytes: .* of 1.0 GiB.*Leases: +0 of 5\n`)
		h.run(0, "tenant create blue -o json", `(?s)"bytes": 1073741824.*"leases": 5.*"limitsAdded": false`)
		h.run(0, "tenant set blue --bytes 0 --writes 0 -o json", `(?s)"limits": \{\s+"leases": 5\s+\}.*"writes": 7`)
		h.run(1, "quota remove /blue/", "has no quota")

		h.must(h.cli.UserAdd(t.Context(), "ops", "pw"))
		h.run(0, "tenant namespace set ops --tenant blue --yes", `has the namespace "/blue/"`)
		h.run(0, "tenant set blue --leases 10", "(?s)20 leases.*its 2 users")
		h.run(0, "quota remove --tenant blue", "has no limits")
		h.run(0, "quota list -o json", `"quotas": \[\]`)

		h.run(2, "tenant set blue", "specify a limit")
		h.run(1, "tenant set bleu --keys 1", "not found")
		h.as("green").run(1, "tenant set green --keys 1", "permission denied")
	})
}

func TestOperatorSeesLeaseCounts(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		h.must(h.cli.UserAdd(t.Context(), "oncall", "pw"))
		h.must(h.cli.UserGrantRole(t.Context(), "oncall", auth.OperatorRole))
		h.run(0, "tenant set blue --leases 1", "")
		h.must(h.as("blue").cli.Grant(t.Context(), 600))
		oncall := h.as("oncall")
		oncall.run(0, "tenant list", `blue .* 1 of 1 .*full: no new leases`)
		oncall.run(0, "tenant show blue", `Leases: +1 of 1\n`)
		oncall.run(0, "tenant show green", `Leases: +0\n`)
		if listed, err := oncall.cli.Leases(t.Context()); err != nil || len(listed.Leases) > 0 {
			t.Errorf("the operator lists the leases %v, %v; want none", listed, err)
		}
	})
}

// TestDelayedQuotaMissesSuccessor sends a change of a tenant's quota after its deletion, and again after its name is reused.
func TestDelayedQuotaMissesSuccessor(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		first, err := lookup.One(t.Context(), h.cli.ActiveConnection(), "blue")
		h.must(first, err)
		put := func(name string) error {
			set := &pontoonpb.SettingRecord{Name: name, Value: []byte(`{"writes":5}`), Tenant: first.Tenant}
			_, err := pontoonpb.NewAdminClient(h.cli.ActiveConnection()).SettingPut(t.Context(), set)
			return err
		}
		h.must(nil, put("quota/user/blue"))
		if err := put("balance"); err == nil || !strings.Contains(err.Error(), "expected a quota") {
			t.Errorf("another setting with a tenant: %v", err)
		}
		for _, step := range []func(string){h.delete, h.create} {
			step("blue")
			if err := put("quota/user/blue"); !errors.Is(err, tenancy.ErrGone) {
				t.Errorf("got %v, want %v", err, tenancy.ErrGone)
			}
			h.run(0, "quota list -o json", `"quotas": \[\]`)
		}
	})
}

func TestAuthDisableNamesTenant(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		if _, err := h.cli.AuthDisable(t.Context()); err == nil || !strings.Contains(err.Error(), "while tenant blue exists") {
			t.Errorf("got %v, want an error that names the tenant", err)
		}
	})
}

// A snapshot may have a tenant, but not the limits that it got later.
func TestTenantCreateRestoresLimits(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		const create = "tenant create blue --bytes 1GiB --leases 5"
		h.run(0, "snapshot save $DIR/f", "has 1 tenant, ")
		h = tenantHost{serveImport(t, filepath.Join(h.dir, "f")), h.dir}
		h.must(h.cli.AuthStatus(t.Context()))
		h = h.as("root")
		h.run(0, "tenant set blue --keys 9", `limited to 9 keys\.`)
		h.run(1, create+" --keys 8", "other limits")
		h.run(1, create+" --certificate", "other credentials")
		h.run(0, create+" --dry-run", "will be limited to 1.0 GiB, 9 keys, 5 leases")
		h.run(0, create, "is now limited to 1.0 GiB, 9 keys, 5 leases")
		h.run(0, create, "1.0 GiB, 9 keys, 5 leases. Nothing was changed")
	})
}

// TestTenantInPlaceOfPrefix: each command takes --tenant, and warns only of a prefix that is a tenant's name.
func TestTenantInPlaceOfPrefix(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		h.as("blue").grant()
		h.put("/blue/k", "v")
		h.put("blue", "v")
		h.must(h.cli.UserAdd(t.Context(), "ops", "pw"))
		_, _ = h.as("ops").cli.Put(t.Context(), "/blue/k", "") // the audit log records the denial
		h.run(0, "backup create $DIR/b", "")
		for _, tc := range []struct{ command, flag, says string }{
			{"quota set --keys 5", "", "Tenant blue at /blue/"},
			{"quota remove", "", "Tenant blue at /blue/"},
			{"rule set --replicas 1 --yes", "", `"/blue/" will have`},
			{"rule remove --yes", "", `rule for "/blue/"`},
			{"tenant namespace set ops --dry-run", "", `under "/blue/"`},
			{"tenant leases revoke --dry-run", "--namespace=", "1 lease of tenant blue"},
			{"range presplit --ranges 2 --dry-run", "", `"/blue/" will be split.*"/blue/i"`},
			{"range scatter --dry-run", "", "/blue/"},
			{"top prefixes", "--prefix=", ""},
			{"audit --method Put", "--prefix=", "/blue/k"},
			{"snapshot save $DIR/f", "--prefix=", "1 key and 1 lease"},
			{"backup restore $DIR/b --dry-run", "--prefix=", ""},
			{"backup restore $DIR/b --output $DIR/out$N", "--prefix=", "1 key and 1 lease"},
		} {
			command := func(n string) string { return strings.ReplaceAll(tc.command, "$N", n) + " " }
			h.run(0, command("1")+tc.flag+"blue", `warning: .*begin with "blue", but tenant blue has the prefix "/blue/".* blue\n`)
			h.run(0, command("2")+"--tenant blue", tc.says)
			h.run(1, command("3")+"--tenant bleu", "bleu")
			h.run(2, command("3")+"--tenant=", "invalid --tenant")
			h.run(2, command("3")+tc.flag+"/a/ --tenant blue", "--tenant")
		}
		h.run(0, "quota set /blue --keys 5", `(?s)begin with "/blue", .* pontoon tenant set blue\n.* pontoon quota remove /blue\n`)
		h.run(2, "quota set blue", `\Awarning: .*\n.*see pontoon quota set --help`) // no quota was stored, so no hint removes it
		h.run(0, "quota set blues --keys 5", `^blues is limited`)
		h.run(0, "quota set /blue/ --keys 5", `^/blue/ is limited`)

		// The lookup needs the root role, and the command does not.
		h.must(h.cli.RoleAdd(t.Context(), "ops"))
		h.must(h.cli.RoleGrantPermission(t.Context(), "ops", "blue", "bluf", 2))
		h.must(h.cli.UserGrantRole(t.Context(), "ops", "ops"))
		h.as("ops").run(0, "backup restore $DIR/b --prefix blue --dry-run", `\A[^"]*\z`)
	})
}

func TestTenantSetWarnsOfUsage(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		blue := h.as("blue")
		for _, key := range []string{"a", "b", "c"} {
			blue.put(key, strings.Repeat("v", 1000))
			blue.grant()
		}
		// Keys are counted in the background.
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
			if _, warning := h.output("tenant", "set", "blue", "--keys=2", "--dry-run"); strings.Contains(warning, "already has 3 keys") {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal("no warning of a limit below the number of keys")
			}
		}
		h.run(0, "tenant set blue --bytes 1KiB --dry-run", "warning: tenant blue already has .*KiB")
		h.run(0, "quota set --tenant blue --leases 2", "warning: tenant blue already has 3 leases")
		h.run(0, "tenant set blue --bytes 1GiB --keys 4 --leases 4", `\ATenant blue`)
	})
}
