package main

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

func TestTenantCommands(t *testing.T) {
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
	must(r.cli.UserAdd(ctx, "old", "secret"))
	must(r.cli.Put(ctx, "/used/a", ""))
	must(r.cli.Put(ctx, "pontoon:adopt/record/a", `{"name": "a", "as": "/used/", "phase": "done"}`))
	r.says("auth enable", 1, "tenant", "create", "blue")
	must(r.cli.AuthEnable(ctx))
	for _, step := range []struct {
		args string
		code int
		says string
	}{
		{"tenant create a/b", 1, "invalid tenant name"},
		{"tenant create old --dry-run", 1, "already named"},
		{"tenant create root", 1, "is reserved"},
		{"tenant create used --dry-run", 1, "already has keys"},
		{"tenant create used", 1, "already has keys"},
		{"tenant create blue --keys=-1", 1, "invalid limit"},
		{"tenant create blue --prefix pontoon:", 1, "records of adoptions"},
		{"tenant namespace set old pontoon: --dry-run", 1, "records of adoptions"},
		{"tenant create blue --bytes 1MiB --dry-run", 0, "nothing was changed"},
		{"quota list -o json", 0, `"quotas": \[\]`},
		{"tenant create blue --bytes 1MiB --leases 5", 0, `(?s)only once\): \w{26}.*--endpoints http.* --user blue`},
		{"tenant create blue --bytes 1MiB -o json", 0, `"existed": true`},
		{"tenant create blue --bytes 2MiB", 1, "other limits.*pontoon tenant set blue"},
		{"tenant create blue --certificate", 1, "other credentials"},
		{"tenant create green --prefix /blue", 1, "conflicts with tenant blue"},
		{"tenant create green --certificate", 0, "common name green"},
		{"tenant namespace set old /used/ --yes", 0, "has the namespace"},
		{"tenant list", 0, `(?s)blue +/blue/ .*0 of 5.*green +/green/.*/used/ +/used/`},
		{"tenant show old", 0, `Adoptions: +a \(done\)`},
		{"tenant delete blue", 2, "(?s)Quotas to delete: /blue/, user blue\n.*pass --yes"},
		{"tenant delete old --yes", 1, "is a user.*tenant delete /used/"},
		{"tenant delete /used/ --dry-run", 0, "(?s)1 key under /used/.*Adoption records to delete: a"},
		{"tenant delete /used/ --yes -o json", 0, `"deleted": true`},
		{"tenant forget /used/ --yes", 0, "Forgot /used/"},
		{"tenant create used", 0, "Created"},
		{"tenant show used", 0, `Adoptions: +[^a ]`},
		{"tenant delete blue --yes", 0, "Deleted tenant blue"},
		{"tenant delete blue --yes", 0, "does not exist"},
		{"tenant show blue", 1, "not found"},
		{"quota list -o json", 0, `"quotas": \[\]`},
	} {
		r.says(step.says, step.code, strings.Fields(step.args+" --user=root:secret")...)
	}
}
