package main

import (
	"path/filepath"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestReusedNameIsRemembered: tenant create warns of a reused name, also after a restore from a snapshot or a backup.
func TestReusedNameIsRemembered(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "blue", func(h tenantHost) {
		h.delete("blue")
		last := h.put("k", "v")
		h.run(0, "snapshot save $DIR/f", "")
		h.run(0, "backup create $DIR/b", "")
		snapshot := tenantHost{serveImport(t, filepath.Join(h.dir, "f")), h.dir}
		h.must(snapshot.cli.AuthStatus(t.Context()))
		for _, h := range []tenantHost{h, snapshot.as("root"), h.restored(last).as("root")} {
			h.run(0, "tenant create blue --certificate --dry-run", "deleted tenant had the name blue.*--client-crl-file")
			h.run(0, "tenant create blue", "accepts only its password")
		}
	})
}

// TestTenantRemovedByHand follows the manual of 0.5.0: it removes a tenant, reuses its user, and restores it.
func TestTenantRemovedByHand(t *testing.T) {
	t.Parallel()
	withTenantHost(t, "", func(h tenantHost) {
		ctx := t.Context()
		add := func(user, prefix string) {
			h.must(h.cli.RoleAdd(ctx, user))
			h.must(h.cli.RoleGrantPermission(ctx, user, prefix, clientv3.GetPrefixRangeEnd(prefix), clientv3.PermissionType(clientv3.PermReadWrite)))
			h.must(h.cli.UserAdd(ctx, user, "pw"))
			h.must(h.cli.UserGrantRole(ctx, user, user))
		}
		add("plain", "/")
		add("blue", "/blue/")
		h.run(0, "tenant namespace set blue /blue/ --yes", "")
		h.put("/blue/k", "1")
		h.put("/later/k", "1")
		h.run(0, "backup create $DIR/b", "")
		h.must(h.cli.UserDelete(ctx, "blue"))
		h.must(h.cli.RoleDelete(ctx, "blue"))
		h.must(h.cli.Delete(ctx, "/", clientv3.WithPrefix()))
		add("blue", "/blue/")
		h.run(0, "tenant namespace list -o json", `"namespaces": \[\]`)

		add("later", "/later/")
		h.run(0, "tenant namespace set later /later/ --yes", "")
		h.run(0, "tenant namespace set blue /blue/ --yes", "will see only")
		const restore = "backup restore $DIR/b --delete "
		h.run(1, restore+"--tenant /blue/ --yes", "predates tenant /blue/")
		h.as("plain").run(0, restore+"--prefix /blue/ --dry-run", "warning: these keys predate")
		h.as("plain").run(0, restore+"--prefix /later/ --yes", "(?s)warning: these keys predate.*1 key restored")
		h.run(0, restore+"--prefix /blue/ --yes", "(?s)warning: these keys predate tenant /blue/.*1 key restored")
		h.as("blue").wantKeys("k=1")
	})
}
