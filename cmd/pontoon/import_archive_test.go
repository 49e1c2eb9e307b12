package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// TestImportRejectsIneffectiveFlags: a flag either does what it says or is an error.
func TestImportRejectsIneffectiveFlags(t *testing.T) {
	file, dir := etcdSnapshot(t), filepath.Join(t.TempDir(), "n1")
	backups := filepath.Join("..", "..", "backup", "archive", "testdata", "9a48ee3")
	for _, args := range [][]string{
		{file, "--revision=5"}, {file, "--at=21:30"}, {file, "--keep-revisions"}, {file, "--identity=key"},
		{file, "--users-from=later"}, {file, "--import=other.db"},
		{backups, "--at="}, {backups, "--at=21:30", "--revision=37"}, {backups, "--revision=-1"},
		{backups, "--keep-revisions", "--bump-revision=5"}, {backups, "--skip-hash-check"},
		{backups, "--users-from=later", "--without-auth"}, {backups, "--users-from=both"},
	} {
		var out strings.Builder
		code := run(append([]string{"import", "--data-dir", dir}, args...), strings.NewReader(""), &out, &out)
		flag, _, _ := strings.Cut(args[1], "=")
		if _, err := os.Stat(dir); code != 2 || !strings.Contains(out.String(), flag) || err == nil {
			t.Errorf("%q: exit code %d:\n%s", args[1:], code, out.String())
		}
	}
	r := &backupRun{t: t}
	r.says(`(?s)revision 38.*did not save them`, 0, "import", backups, "--data-dir", dir)
	r.says(`revision 37`, 0, "import", backups, "--import-revision=37", "--data-dir", t.TempDir())
}

// TestImportReport restores a cluster with settings.
func TestImportReport(t *testing.T) {
	longtest.Skip(t)
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	r := &backupRun{t: t, cli: d.Client(t)}
	tmp := t.TempDir()
	location := filepath.Join(tmp, "backups")
	r.says(`does not exist`, 1, "backup", "list", location)
	r.says(`does not exist`, 1, "backup", "prune", location, "--keep=1h")
	r.put("k", "v")
	r.does(0, "backup", "create", location)
	r.does(0, "quota", "set", "/t/", "--keys=3")
	r.does(0, "rule", "set", "/t/", "--forbid=role=events", "--yes")
	r.does(0, "balance", "settings", "movesPerNode=7", "--yes")
	r.does(0, "backup", "schedule", location, "--every=1h")
	r.does(0, "backup", "create", location)
	r.says(`(?s)full.*config`, 0, "backup", "list", location)
	r.says(`(?is)current at .*rebalancing settings \{"movesPerNode":7\}, 1 quota, 1 placement rule.*backup schedule .* is stopped`, 0,
		"import", location, "--node-labels=role=main", "--data-dir", filepath.Join(tmp, "a"))
	r.says(`Not imported:\n  quotas`, 0,
		"import", location, "--without-settings", "--data-dir", filepath.Join(tmp, "b"))
	r.says(`in the future`, 1, "import", location, "--data-dir", filepath.Join(tmp, "c"),
		"--at", time.Now().Add(time.Hour).Format(time.RFC3339))

	rebuilt := startDev(t, "--nodes=1")
	defer rebuilt.Stop(t)
	r = &backupRun{t: t, cli: rebuilt.Client(t)}
	r.says(`contains the backups of cluster`, 1, "backup", "create", location)
}
