package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// backupRun runs commands on a cluster.
type backupRun struct {
	t   *testing.T
	cli *clientv3.Client
}

// does runs a command that has to end with a code. It returns what it prints.
func (r *backupRun) does(code int, args ...string) string {
	r.t.Helper()
	if offline := args[0] == "import" || args[0] == "backup" && (args[1] == "list" || args[1] == "prune"); !offline {
		args = append(args, "--endpoints="+strings.Join(r.cli.Endpoints(), ","))
	}
	var out, errs strings.Builder
	if got := run(args, strings.NewReader(""), &out, &errs); got != code {
		r.t.Fatalf("pontoon %s: code %d, want %d\n%s%s",
			strings.Join(args, " "), got, code, out.String(), errs.String())
	}
	r.t.Logf("$ pontoon %s\n%s%s", strings.Join(args, " "), out.String(), errs.String())
	return out.String() + errs.String()
}

// says is does for output that has to match a pattern.
func (r *backupRun) says(pattern string, code int, args ...string) {
	r.t.Helper()
	if out := r.does(code, args...); !regexp.MustCompile(pattern).MatchString(out) {
		r.t.Errorf("pontoon %s: want %s, got\n%s", strings.Join(args, " "), pattern, out)
	}
}

func (r *backupRun) put(key, value string, opts ...clientv3.OpOption) int64 {
	r.t.Helper()
	resp, err := r.cli.Put(r.t.Context(), key, value, opts...)
	if err != nil {
		r.t.Fatal(err)
	}
	return resp.Header.Revision
}

func (r *backupRun) state(prefix string) string {
	r.t.Helper()
	resp, err := r.cli.Get(r.t.Context(), prefix, clientv3.WithPrefix())
	if err != nil {
		r.t.Fatal(err)
	}
	var b strings.Builder
	for _, kv := range resp.Kvs {
		fmt.Fprintf(&b, "%s=%s ", kv.Key, kv.Value)
	}
	return b.String()
}

// TestBackup makes backups of a cluster of three nodes, and restores from them.
func TestBackup(t *testing.T) {
	longtest.Skip(t)
	d := startDev(t, "--nodes=3", "--splits=f,m")
	defer d.Stop(t)
	r := &backupRun{t: t, cli: d.Client(t)}
	place := filepath.Join(t.TempDir(), "backups")
	r.says("the location has no backups: check its name and that it is mounted", 1, "backup", "restore", place, "--prefix=")
	for i := range 150 { // more than a restore reads at once
		r.put(fmt.Sprintf("app/%03d", i), "old")
	}
	for i := range 5 { // more than a message of gRPC may have by default
		r.put(fmt.Sprintf("zoo/%d", i), strings.Repeat("z", 1<<20))
	}
	lease, err := r.cli.Grant(t.Context(), 600)
	if err != nil {
		t.Fatal(err)
	}
	good := r.put("app/lock", "mine", clientv3.WithLease(lease.ID))
	r.says(`full backup of revision \d+: 3 pieces, `, 0, "backup", "create", place)
	for i := range 5 {
		r.put(fmt.Sprintf("app/%03d", 20*i), "new")
	}
	if _, err := r.cli.Delete(t.Context(), "app/007"); err != nil {
		t.Fatal(err)
	}
	r.put("app/extra", "x")
	if _, err := r.cli.Compact(t.Context(), r.put("app/extra", "x")); err != nil {
		t.Fatal(err)
	}
	r.says(`incremental backup from revision \d+ to \d+: 1 of 3 pieces changed, `, 0, "backup", "create", place)
	r.says(`no key has changed since`, 0, "backup", "create", place)
	r.says(`(?s)full.*incr`, 0, "backup", "list", place)
	r.says(`matches the cluster`, 0, "backup", "verify", place, "--restore")
	r.says(`restored: the same`, 0, "backup", "list", place)

	at := fmt.Sprint("--revision=", good)
	preview := `(?s)5 newer values will be replaced.\nWill create 1 key and replace 5 keys:.*wanted: 144 keys.*1 key absent.*Skipped: 1 key with a lease`
	now := r.state("app/")
	r.says(preview, 0, "backup", "restore", place, "--prefix=app/", at, "--dry-run")
	if got := r.state("app/"); got != now {
		t.Errorf("--dry-run has changed %q to %q", now, got)
	}
	r.says(`without a terminal`, 2, "backup", "restore", place, "--prefix=app/", at)
	r.says(`Created 1 key and replaced 5 keys and deleted 1 key`, 0, "backup", "restore", place, "--prefix=app/", at, "--delete", "--yes")
	got := r.state("app/")
	if strings.Count(got, "=old ") != 150 || !strings.HasSuffix(got, "app/lock=mine ") {
		t.Errorf("after the restore: %s", got)
	}
	r.says(`Nothing to change.\nAlready as wanted: 150 keys`, 0,
		"backup", "restore", place, "--prefix=app/", at)
	r.says(`Nothing to change.\nAlready as wanted: 155 keys`, 0,
		"backup", "restore", place, "--prefix=", at)
	r.says(`revision \d+, `, 0, "backup", "restore", place, "--output="+place+".db")
	if info, err := os.Stat(place + ".db"); err != nil || info.Size()%512 != 32 {
		t.Errorf("the snapshot file: %v, %v", info, err)
	}
	r.says(`every 10s, full backup every 7d, kept for 30d`, 0,
		"backup", "schedule", place, "--every=10s", "--keep=30d")
	r.says(`0 backups and 0 old files \(0 B\) removed`, 0, "backup", "prune", place, "--keep=1h")
	r.says(`every 10s, full backup every 7d, kept for 30d +\S+ \S+ +ok`, 0, "backup", "schedule")
	r.says(`Removed the schedule`, 0, "backup", "schedule", place, "--off")
	r.usersSurvive(place)
}

// usersSurvive adds a user after the last backup. A restore of keys leaves the user alone, and a new cluster
// gets it.
func (r *backupRun) usersSurvive(place string) {
	ctx := r.t.Context()
	if _, err := r.cli.RoleAdd(ctx, "reader"); err != nil {
		r.t.Fatal(err)
	}
	r.does(0, "backup", "create", place)
	if _, err := r.cli.UserAdd(ctx, "alice", "secret"); err != nil {
		r.t.Fatal(err)
	}
	r.does(0, "backup", "restore", place, "--prefix=", "--delete", "--yes")
	if users, err := r.cli.UserList(ctx); err != nil || len(users.Users) != 1 {
		r.t.Errorf("after a restore of keys the users are %v, %v", users, err)
	}
	r.says(`no key has changed since`, 0, "backup", "create", place)
	r.says(`1 user and 1 role; authentication is off`, 0, "import", place, "--data-dir", place+".new")
	r.does(0, "backup", "restore", place, "--output="+place+".users.db")
	r.says(`Not imported:\n  1 user and 1 role: all clients`, 0,
		"import", place+".users.db", "--without-auth", "--data-dir", place+".without")
}
