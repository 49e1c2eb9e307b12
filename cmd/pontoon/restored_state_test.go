package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestRestoreAsksForUsers restores revisions between backups, around the enabling of auth and a new tenant.
func TestRestoreAsksForUsers(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	h := tenantHost{&backupRun{t, d.Client(t)}, t.TempDir()}
	backups := filepath.Join(h.dir, "b")
	h.put("/public", "1")
	h.does(0, "backup", "create", backups)
	h.must(h.cli.UserAdd(t.Context(), "root", "pw"))
	h.must(h.cli.UserGrantRole(t.Context(), "root", "root"))
	h.must(h.cli.AuthEnable(t.Context()))
	h = h.as("root")
	secret := fmt.Sprint(h.put("/secret", "1"))
	h.put("/mistake", "1")
	h.run(0, "backup create $DIR/b", "")
	h.create("blue")
	created := fmt.Sprint(h.put("/blue/k", "1"))
	h.put("/mistake", "2")
	h.run(0, "backup create $DIR/b", "")

	offline := &backupRun{t: t}
	imports := func(code int, pattern string, flags ...string) {
		t.Helper()
		offline.says(pattern, code, append([]string{"import", backups, "--data-dir", t.TempDir(), "--yes"}, flags...)...)
	}
	const refusal = `revisions \d+ and \d+ \(auth was enabled; user "root" was added.*`
	imports(1, refusal+"--users-from later", "--revision", secret)
	imports(0, "authentication is on", "--revision", secret, "--users-from=later")
	imports(0, "authentication is on", "--import-revision", secret, "--import-users-from=later")
	imports(0, "all clients have full access", "--revision", secret, "--without-auth")
	imports(0, "authentication is on", "--revision", created)

	restore := "backup restore $DIR/b --yes --revision " + secret
	h.run(1, restore+" --out $DIR/f", refusal)
	h.run(1, restore+" --out $DIR/f --dry-run", refusal)
	h.run(0, restore+" --out $DIR/earlier --users-from earlier", "")
	h.run(0, restore+" --out $DIR/prefix --prefix /secret", "1 key")
	h.run(0, restore+" --prefix /secret", "Already as wanted: 1 key")
	h.run(2, restore+" --prefix /secret --users-from later", "whole cluster")

	users, err := filepath.Glob(filepath.Join(backups, "data", "*", "users-*"))
	if err != nil || len(users) != 2 {
		t.Fatalf("the files of users are %q: %v", users, err)
	}
	h.must(nil, os.WriteFile(users[0], []byte("damaged"), 0o600))
	imports(1, "unreadable.*use --users-from later", "--revision", created)
	imports(0, "authentication is on", "--revision", created, "--users-from=later")
}

// TestRestoreKeepsSettingsOfNewTenant restores a point between two backups. Only the settings of the tenant that was created
// between the first and the point come from the second.
func TestRestoreKeepsSettingsOfNewTenant(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "old", func(h tenantHost) {
		h.run(0, "tenant set old --keys 111", "")
		h.run(0, "cluster retention 7d --yes", "")
		h.put("/old/k", "1")
		h.run(0, "backup create $DIR/b", "")
		h.create("blue")
		h.run(0, "tenant set blue --keys 222 --leases 333", "")
		h.run(0, "rule set /blue/ --replicas=1 --yes", "")
		blueRule := h.storedRules()
		point := h.put("/blue/k", "1")
		h.put("/blue/k", "2")
		h.create("late")
		h.run(0, "rule set /late/ --replicas=1 --yes", "")
		h.run(0, "tenant set old --keys 444", "")
		h.put("/late/k", "1")
		h.run(0, "backup create $DIR/b", "")

		restored := h.restored(point).as("root")
		restored.run(0, "tenant show blue", "(?s)of 222.*of 333")
		restored.run(0, "tenant show old", "of 111")
		restored.run(0, "cluster retention", "retention 7d")
		if got := restored.storedRules(); got != blueRule {
			t.Errorf("got the rules %s, want %s", got, blueRule)
		}
		offline := &backupRun{t: t}
		for _, flag := range []string{"--yes", "--users-from=later", "--without-auth"} {
			offline.says("Restored settings: .*3 quotas, 1 placement rule", 0,
				"import", filepath.Join(h.dir, "b"), "--revision", fmt.Sprint(point), "--data-dir", t.TempDir(), "--yes", flag)
		}
		h.run(0, "snapshot save $DIR/f", "")
		offline.says(`Restored settings: .*the retention \(7d\)`, 0, "import", filepath.Join(h.dir, "f"), "--data-dir", t.TempDir())
	})
}

// purge makes a tenant delete a secret and compact, as it would in etcd. It returns a revision that had the secret.
func (h tenantHost) purge() (had int64) {
	had = h.put("token", "<<secret>>")
	h.must(h.cli.Delete(h.t.Context(), "token"))
	h.must(h.cli.Compact(h.t.Context(), h.put("k", "<<kept>>"), clientv3.WithCompactPhysical()))
	h.put("k", "<<live>>")
	return had
}

func TestExportsLackCompactedValues(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel()
	withTenantHost(t, "blue green", func(h tenantHost) {
		h.put("/green/k", "<<old>>")
		h.put("/green/k", "<<new>>")
		h.run(0, "backup create $DIR/b", "")
		blue := h.as("blue")
		blue.purge()
		h.must(nil, blue.saveOwn("f"))
		h.wantValues("f", "<<kept>><<live>>")
		h.run(0, "backup create $DIR/b", "")
		for _, command := range []string{"snapshot save $DIR/f ", "backup restore $DIR/b --out $DIR/f "} {
			for _, scope := range []string{"--tenant blue", "--namespace /blue/", "--prefix /blue/"} {
				h.run(0, command+scope, "")
				h.wantValues("f", "<<kept>><<live>>")
			}
			h.run(0, command+"--tenant green", "")
			h.wantValues("f", "<<old>><<new>>")
		}
	})
}

// TestFilesCarryFloorsQuotasAndRules restores each kind of file of a whole cluster.
func TestFilesCarryFloorsQuotasAndRules(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	data, files := t.TempDir(), t.TempDir()
	var had int64
	withTenantHost(t, "blue", func(h tenantHost) {
		h.dir = files
		h.run(0, "quota set /app/ --keys 10", "")
		h.run(0, "rule set /app/ --forbid role=events --yes", "")
		had = h.as("blue").purge()
		h.run(0, "snapshot save $DIR/snapshot.db", "")
		h.run(0, "backup create $DIR/b", "")
		h.run(0, "backup restore $DIR/b --out $DIR/backup.db", "")
	}, "--data-dir="+data)
	stores, _ := filepath.Glob(filepath.Join(data, "*", "placement"))
	for _, flag := range []string{"--rewind", "--rewind=false"} {
		args := []string{"salvage", filepath.Dir(stores[0]), flag, "--yes", "--out", filepath.Join(files, flag+".db")}
		if run(args, strings.NewReader(""), io.Discard, t.Output()) != 0 {
			t.Fatal("the salvage failed")
		}
	}
	const eligible = "--node-labels=role=main"
	for _, name := range []string{"snapshot.db", "backup.db", "--rewind.db", "--rewind=false.db"} {
		h := tenantHost{serveImport(t, filepath.Join(files, name), eligible), files}
		h.must(h.cli.AuthStatus(t.Context()))
		root, blue := h.as("root"), h.as("blue")
		root.run(0, "quota list", "/app/")
		root.run(0, "rule list", "role=events")
		if _, err := blue.cli.Get(t.Context(), "token", clientv3.WithRev(had)); err == nil {
			t.Errorf("after a restore of %s, the tenant reads below its floor", name)
		}
		h.must(nil, blue.saveOwn("f"))
		file, err := os.ReadFile(filepath.Join(files, "f"))
		if err != nil || strings.Contains(string(file), "<<secret>>") {
			t.Errorf("after a restore of %s, the tenant's file has the secret: %v", name, err)
		}
	}
	offline, file := &backupRun{t: t}, filepath.Join(files, "snapshot.db")
	offline.says("Restored settings: 1 quota, 1 placement rule", 0, "import", file, eligible, "--data-dir", t.TempDir())
	offline.says(`placement rules and backup schedules \(--without-settings`, 0, "import", file, "--without-settings", "--data-dir", t.TempDir())
}
