package main

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// wantStopped checks of which stopped schedules status warns, and that they do not change its exit code.
func (r *backupRun) wantStopped(locations ...string) {
	r.t.Helper()
	status := r.does(0, "cluster", "status", "-o", "json")
	if n := strings.Count(status, "a restore has stopped"); n != len(locations) {
		r.t.Fatalf("status warns of %d schedules, want %q:\n%s", n, locations, status)
	}
	for _, location := range locations {
		r.says(regexp.QuoteMeta(location)+` +every 1h.* stopped`, 0, "backup", "schedule")
	}
}

func TestRestoreStopsSchedules(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	tmp := t.TempDir()
	in := func(name string) string { return filepath.Join(tmp, name) }
	near, far := t.TempDir(), t.TempDir()
	d := startDev(t, "--nodes=1", "--data-dir", in("original"))
	r := &backupRun{t: t, cli: d.Client(t)}
	r.put("k", "v")
	r.does(0, "backup", "schedule", near, "--every=1h")
	r.does(0, "backup", "schedule", far, "--every=1h", "--name=far")
	r.does(0, "backup", "create", near)
	r.does(0, "snapshot", "save", in("snapshot.db"))
	r.does(0, "backup", "restore", near, "--out", in("exported.db"))
	r.wantStopped()
	d.Stop(t)
	salvage := []string{"salvage", in("original/n1"), "--rewind", "--yes", "--out", in("salvaged.db")}
	if run(salvage, strings.NewReader(""), t.Output(), t.Output()) != 0 {
		t.Fatal("the salvage failed")
	}

	r = serveImport(t, near)
	r.put("ready", "")
	r.wantStopped(near, far)
	r.does(0, "snapshot", "save", in("again.db"))
	r.does(0, "backup", "create", in("again"))
	r.does(0, "backup", "schedule", t.TempDir())
	r.says("named far is stopped", 0, "backup", "schedule", "--off", "--name=far") // as the chart does while it has no location
	r.wantStopped(near, far)
	r.says("Removed the stopped schedule", 0, "backup", "schedule", t.TempDir(), "--name=far")
	r.wantStopped(near)
	r.says("Removed the stopped schedule", 0, "backup", "schedule", t.TempDir())
	r.wantStopped()

	r = serveImport(t, in("snapshot.db"))
	r.put("ready", "")
	r.does(0, "backup", "schedule", far, "--off", "--dry-run")
	r.wantStopped(near, far)
	r.does(0, "backup", "schedule", far, "--off")
	r.wantStopped(near)

	for _, source := range []string{"exported.db", "salvaged.db", "again.db", "again"} {
		r.says(`(?s)is stopped.*is stopped`, 0, "import", in(source), "--data-dir", t.TempDir())
	}
}

func TestRestoredScheduleStaysEncrypted(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	recipient := identity.Recipient().String()
	snapshot := filepath.Join(t.TempDir(), "snapshot.db")
	d := startDev(t, "--nodes=1")
	r := &backupRun{t: t, cli: d.Client(t)}
	r.put("k", "v")
	r.does(0, "backup", "schedule", t.TempDir(), "--every=1h", "--recipient", recipient)
	r.does(0, "snapshot", "save", snapshot)
	d.Stop(t)

	r = serveImport(t, snapshot)
	r.put("ready", "")
	location := t.TempDir()
	r.says("is encrypted: pass --recipient "+recipient, 2, "backup", "schedule", location)
	r.does(0, "backup", "schedule", location, "--no-encryption", "--dry-run")
	r.does(0, "backup", "schedule", location, "--recipient", recipient)
	r.wantStopped()
}
