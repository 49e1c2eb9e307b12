package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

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

// addUser adds a user, and a role of the same name for a prefix.
func (h tenantHost) addUser(name, prefix string) {
	ctx, end := h.t.Context(), clientv3.GetPrefixRangeEnd(prefix)
	h.must(h.cli.RoleAdd(ctx, name))
	h.must(h.cli.RoleGrantPermission(ctx, name, prefix, end, clientv3.PermissionType(clientv3.PermReadWrite)))
	h.must(h.cli.UserAdd(ctx, name, "pw"))
	h.must(h.cli.UserGrantRole(ctx, name, name))
}

// TestNamesStayRetired: the names and the prefix of a deleted tenant go only to its customer, also after a restore.
func TestNamesStayRetired(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		h.addUser("ops", "/")
		h.run(0, "tenant namespace set ops --tenant green --yes", "")
		h.must(h.cli.UserDelete(t.Context(), "ops"))
		h.run(0, "tenant delete blue --yes", "are retired")
		h.run(0, "tenant list --retired", `blue +/blue/ +yes +1\n- +/green/ +no +1\n`)
		for _, name := range []string{"blue", "/blue/", "ops"} {
			h.run(1, "tenant show "+name, "is retired")
		}
		h.run(1, "tenant show bleu", "not found")
		h.run(1, "tenant forget bleu --yes", "not a retired name")
		last := h.put("k", "v")
		h.run(0, "snapshot save $DIR/f", "")
		h.run(0, "backup create $DIR/b", "")
		snapshot := tenantHost{serveImport(t, filepath.Join(h.dir, "f")), h.dir}
		h.must(snapshot.cli.AuthStatus(t.Context()))
		for _, h := range []tenantHost{h, snapshot.as("root"), h.restored(last).as("root")} {
			h.run(1, "tenant create blue --certificate --dry-run", "deleted tenant.*--same-customer.*tenant forget blue")
			h.run(1, "tenant create next --prefix /blue/a/", "retired prefix.*tenant forget /blue/")
			if _, err := h.cli.UserAdd(t.Context(), "ops", "pw"); err == nil || !strings.Contains(err.Error(), "tenant forget ops") {
				t.Errorf("adding a former member: %v", err)
			}
			h.run(0, "tenant create blue --certificate --same-customer", "Created")
		}
	})
}

// TestRulesOutliveTenant: a tenant that is restored by deleting and creating it keeps its rules, and a stranger gets none.
func TestRulesOutliveTenant(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		h.run(0, "rule set /green/ --replicas=1 --yes", "")
		others := h.storedRules()
		h.run(0, "rule set /blue/ --replicas=1 --yes", "")
		h.run(0, "rule set /blue/a --replicas=1 --yes", "")
		all := h.storedRules()
		h.run(1, "tenant forget blue --yes", "still exists.*tenant delete blue")
		h.run(0, "tenant delete blue --yes", "")
		h.run(0, "tenant create blue --same-customer", "")
		h.run(0, "tenant delete blue --yes", "")
		h.run(0, "tenant forget blue --dry-run", `(?s)name blue.*prefix /blue/.*rules to delete: "/blue/", "/blue/a"`)
		h.run(2, "tenant forget blue", "pass --yes")
		if got := h.storedRules(); got != all {
			t.Errorf("got the rules\n%s\nwant\n%s", got, all)
		}
		h.run(0, "tenant forget blue --yes", "Forgot blue")
		if got := h.storedRules(); got != others {
			t.Errorf("got the rules\n%s\nwant\n%s", got, others)
		}
		h.run(0, "tenant create blue", "Created")
	})
}

func TestSameCustomerKeepsKeys(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		revive := func() tenantHost {
			r := &pontoonpb.TenantCreateRequest{Name: "blue", Password: "pw", SameCustomer: true, Limits: &pontoonpb.TenantLimits{Keys: 9}}
			h.must(pontoonpb.NewTenantsClient(h.cli.ActiveConnection()).TenantCreate(t.Context(), r))
			return h.as("blue")
		}
		h.run(0, "tenant set blue --bytes 1GiB", "")
		first := h.put("/blue/k", "1")
		h.put("/blue/k", "2")
		h.run(0, "backup create $DIR/b", "")
		h.must(h.cli.UserDelete(t.Context(), "blue"))
		h.run(1, "tenant create blue", "--same-customer")
		h.must(revive().cli.Get(t.Context(), "k", clientv3.WithRev(first)))
		h.run(0, "tenant create blue", "1.0 GiB, 9 keys")

		h.run(0, "tenant delete blue --yes", "")
		h.run(0, "backup restore $DIR/b --prefix /blue/ --yes", "(Created|Replaced) 1 key")
		revive().wantKeys("k=2")

		h.put("/other/k", "1")
		h.run(1, "tenant create other --same-customer", "already has keys")
	})
}

// TestUnnamedSuccessorGetsNoOldKeys: neither root nor another user restores or exports a predecessor's keys without --force.
func TestUnnamedSuccessorGetsNoOldKeys(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		h.addUser("plain", "/")
		h.addUser("next", "/blue/")
		old := fmt.Sprint(" --revision ", h.put("/blue/k", "1"))
		h.run(0, "backup create $DIR/b", "")
		h.run(0, "tenant delete blue --yes", "")
		h.run(1, "tenant namespace set next /blue/ --yes", "retired")
		h.run(0, "tenant forget /blue/ --yes", "")
		h.run(0, "tenant namespace set next /blue/ --yes", "")

		restore := "backup restore $DIR/b --yes --prefix /blue/" + old
		h.as("plain").run(1, restore, "created, deleted or replaced")
		h.run(0, "backup create $DIR/b", "")
		h.as("plain").run(1, restore, "predates tenant /blue/.*--force")
		h.run(1, restore, "predates tenant /blue/.*--force")
		h.run(1, restore+" --out $DIR/f", "predates tenant /blue/.*--force")
		h.as("next").wantKeys("")
		h.run(0, restore+" --force", "(Created|Replaced) 1 key")
		h.as("next").wantKeys("k=1")
	})
}
