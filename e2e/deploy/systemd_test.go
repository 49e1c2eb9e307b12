package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const units = "../../deploy/systemd"

// analyze runs systemd-analyze on a tree of files with our units, in which nothing else is missing.
func analyze(t *testing.T, args ...string) string {
	t.Helper()
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		cannot(t, "systemd is not installed")
	}
	root := t.TempDir()
	copyTo := func(from, to string, mode os.FileMode) {
		t.Helper()
		text, err := os.ReadFile(from)
		if err != nil {
			t.Fatal(err)
		}
		to = filepath.Join(root, to)
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(to, text, mode); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.MkdirAll(filepath.Join(root, "usr/lib/systemd"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(
		filepath.Join(root, "usr/lib/systemd/system"), os.DirFS("/lib/systemd/system"),
	); err != nil {
		t.Fatal(err)
	}
	copyTo("/bin/true", "usr/local/bin/pontoon", 0o755)
	copyTo(units+"/pontoon.env", "etc/pontoon/pontoon.env", 0o600)
	copyTo(units+"/pontoon.service", "etc/systemd/system/pontoon.service", 0o644)
	copyTo("testdata/etcd.service", "etc/systemd/system/etcd.service", 0o644)
	copyTo(units+"/etcd.service.d/pontoon.conf", "etc/systemd/system/etcd.service.d/pontoon.conf", 0o644)
	out, err := exec.Command(
		"systemd-analyze", append([]string{"--root=" + root}, args...)...,
	).CombinedOutput()
	if err != nil {
		t.Errorf("systemd-analyze %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// TestUnits: systemd has nothing to say about our units, nor about etcd's with our file beside it.
func TestUnits(t *testing.T) {
	for _, unit := range []string{"pontoon.service", "etcd.service"} {
		if out := analyze(t, "verify", "--man=no", unit); out != "" {
			t.Errorf("%s: %s", unit, out)
		}
	}
}

// TestUnitIsFenced: of 100, less is better.
func TestUnitIsFenced(t *testing.T) {
	out := analyze(t, "security", "--offline=true", "--threshold=15", "pontoon.service")
	t.Log(out[max(0, len(out)-200):])
}

// TestUnitCanWriteBackups: ProtectSystem=strict must leave the manual's backup directory writable.
func TestUnitCanWriteBackups(t *testing.T) {
	unit, err := os.ReadFile(units + "/pontoon.service")
	if err != nil || !strings.Contains(string(unit), "\nReadWritePaths=-/mnt/backups\n") {
		t.Errorf("the unit has no ReadWritePaths for /mnt/backups (%v)", err)
	}
}

// TestUnitsRestart: etcd's own unit may not restart at all, and a restart without a pause runs into the start limit.
func TestUnitsRestart(t *testing.T) {
	for _, name := range []string{"pontoon.service", "etcd.service.d/pontoon.conf"} {
		unit, err := os.ReadFile(filepath.Join(units, name))
		for _, line := range []string{"Restart=on-failure", "RestartSec=5", "RestartPreventExitStatus=2"} {
			if !strings.Contains(string(unit), "\n"+line+"\n") {
				t.Errorf("%s lacks %s (%v)", name, line, err)
			}
		}
	}
}

// TestSysusers makes the unit's user, whose uid is the same on all machines.
func TestSysusers(t *testing.T) {
	if _, err := exec.LookPath("systemd-sysusers"); err != nil || os.Getuid() != 0 {
		cannot(t, "this needs systemd, and root")
	}
	root := t.TempDir()
	if err := os.Mkdir(filepath.Join(root, "etc"), 0o755); err != nil {
		t.Fatal(err)
	}
	file, err := filepath.Abs(units + "/pontoon.sysusers")
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("systemd-sysusers", "--root="+root, file).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	users, err := os.ReadFile(filepath.Join(root, "etc/passwd"))
	if err != nil || !strings.Contains(string(users), "pontoon:x:65532:65532:") {
		t.Errorf("%s%v", users, err)
	}
}
