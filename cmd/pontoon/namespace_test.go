package main

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestNamespaceCommands(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	r, ctx := &backupRun{t, d.Client(t)}, t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(r.cli.UserAdd(ctx, "root", "secret"))
	must(r.cli.UserGrantRole(ctx, "root", "root"))
	for _, user := range []string{"blue", "green"} {
		must(r.cli.UserAddWithOptions(ctx, user, "", &clientv3.UserAddOptions{NoPassword: true}))
	}
	must(r.cli.RoleAdd(ctx, "blue"))
	must(r.cli.RoleGrantPermission(ctx, "blue", "/blue/", "/blue0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(r.cli.UserGrantRole(ctx, "blue", "blue"))
	r.says("auth enable", 1, "tenant", "namespace", "set", "blue", "/blue/", "--dry-run")
	must(r.cli.AuthEnable(ctx))
	for _, step := range []struct {
		args string
		code int
		says string
	}{
		{"set blue", 2, "a user and a prefix"},
		{"set blue /blue/", 2, "pass --yes"},
		{"set blue /blue/ --dry-run", 0, "nothing was changed"},
		{"set blue /blue/ --dry-run", 0, "(?s)unable to renew its existing leases.*Leases affected: 0,"},
		{"remove blue --yes", 1, "has no namespace"},
		{"set blue /blue/ --yes", 0, `has the namespace "/blue/".\nCluster: .*\n$`},
		{"set blue /blue/", 0, "already has"},
		{"set root /r/ --dry-run", 1, "role root"},
		{"set green /blue/x/ --dry-run", 1, "overlaps"},
		{"set green /blue/ --yes", 0, "(?s)share the namespace with user blue.*grant-permission"},
		{`set green \xff/ --dry-run`, 1, "belongs to tenant /blue/.*--same-customer"},
		{`set green \xff/ --yes --same-customer`, 0, "will not be moved"},
		{"list", 0, `blue +/blue/ +full\ngreen +\\xff/ +limited by roles`},
		{"remove blue --yes", 0, "Removed"},
		{"list -o json", 0, `\[\s*{\s*"user": "green",\s*"prefix": "\\\\xff/"`},
	} {
		r.says(step.says, step.code, strings.Fields("tenant namespace "+step.args+" --user=root:secret")...)
	}
}
