package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// eventually repeats a command until it exits with a code and its output matches a pattern.
func (r *backupRun) eventually(pattern string, code int, args ...string) {
	r.t.Helper()
	args = append(args, "--endpoints="+strings.Join(r.cli.Endpoints(), ","))
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		var out strings.Builder
		got := run(args, strings.NewReader(""), &out, &out)
		if got == code && regexp.MustCompile(pattern).MatchString(out.String()) {
			return
		}
		if time.Since(began) > time.Minute {
			r.t.Fatalf("pontoon %s: want code %d and %s, got %d\n%s", args, code, pattern, got, out.String())
		}
	}
}

// TestBackupOperations runs independent scenarios on one cluster at once, since they mostly wait.
func TestBackupOperations(t *testing.T) {
	longtest.Skip(t)
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	cli, dir := d.Client(t), t.TempDir()
	var wg sync.WaitGroup
	for name, scenario := range map[string]func(*backupRun, string){
		"edit": (*backupRun).editSchedule, "failing": (*backupRun).failingSchedule,
		"verify": (*backupRun).verifyExitCodes, "quota": (*backupRun).restoreIntoFullQuota,
		"concurrent": (*backupRun).concurrentCreates, "meanwhile": (*backupRun).backupDuringVerify,
		"vanished": (*backupRun).vanishedLocation, "foreign": (*backupRun).foreignLocation,
		"damaged": (*backupRun).damagedChain, "replaced": (*backupRun).replacedFullRequest,
		"named": (*backupRun).namedSchedule,
	} {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) { scenario(&backupRun{t: t, cli: cli}, filepath.Join(dir, name)) })
		})
	}
	wg.Wait()

	// The schedule of "edit" holds history.
	r := &backupRun{t: t, cli: cli}
	r.put("held", "1")
	ctx, cancel := context.WithTimeout(t.Context(), 3900*time.Millisecond)
	defer cancel()
	_, err := cli.Compact(ctx, r.put("held", "2"), clientv3.WithCompactPhysical())
	if err == nil || !strings.Contains(err.Error(), "until a backup or snapshot has read it") {
		t.Errorf("a physical compaction of held history: %v", err)
	}
}

func (r *backupRun) editSchedule(place string) {
	//lint:ignore SA1019 Classic keys are still supported.
	classic, _ := age.GenerateX25519Identity()
	hybrid, _ := age.GenerateHybridIdentity()
	recipient := "--recipient=" + classic.Recipient().String()
	schedule := func(pattern string, code int, args ...string) {
		r.t.Helper()
		r.says(pattern, code, append([]string{"backup", "schedule"}, args...)...)
	}
	schedule(`--recipient`, 2, place, recipient, "--recipient="+hybrid.Recipient().String())
	schedule(`kept for 30d, encrypted`, 0, place, "--every=1h", "--full=2d", "--keep=30d", recipient)
	schedule(`every 2h, full backup every 2d, kept for 30d, encrypted`, 0, "file://"+place+"/", "--every=2h")
	schedule(`--recipient is empty`, 2, place, "--recipient=")
	schedule(`missing backup location`, 2, "--off")
	schedule(`no schedule for .*schedules exist for .*edit`, 1, place+"s", "--off")
	r.put("secret", "x")
	r.does(0, "backup", "create", place)
	if plain, _ := filepath.Glob(filepath.Join(place, "data", "*", "*.zst")); len(plain) > 0 {
		r.t.Errorf("not encrypted: %q", plain)
	}
	schedule(`Removed the schedule`, 0, place, "--off")
	schedule(`--no-encryption`, 2, place)
	schedule(`, encrypted`, 0, place, "--every=1h", recipient)
	schedule(`every 1h, full backup every 7d\.`, 0, place, "--no-encryption")
	r.does(0, "backup", "create", place)
}

// namedSchedule: a name moves and removes its own schedule, and no other.
func (r *backupRun) namedSchedule(place string) {
	schedule := func(pattern string, code int, args ...string) {
		r.t.Helper()
		r.says(pattern, code, append([]string{"backup", "schedule"}, args...)...)
	}
	schedule(`Backups to`, 0, place+"-other")
	schedule(`Backups to`, 0, place+"-old", "--name=tool")
	schedule(`every 2h`, 0, place+"-old", "--every=2h")
	schedule(`Removed the schedule for .*named-old`, 0, place+"-new", "--name=tool")
	schedule(`takes no location`, 2, place+"-other", "--name=tool", "--off")
	schedule(`Removed the schedule for .*named-new`, 0, "--name=tool", "--off")
	schedule(`No schedule is named tool`, 0, "--name=tool", "--off")
	schedule(`Removed the schedule`, 0, place+"-other", "--off")
}

func (r *backupRun) failingSchedule(place string) {
	if err := os.WriteFile(place, nil, 0o600); err != nil {
		r.t.Fatal(err)
	}
	r.does(0, "backup", "schedule", place+"/below")
	r.eventually(`(?s)backup-failed.*not a directory|not a directory.*backup-failed`, cli.ExitUnwell,
		"cluster", "status", "-o", "json")
	r.does(0, "backup", "schedule", place+"/below", "--off")
	r.eventually(``, 0, "cluster", "status")
}

func (r *backupRun) verifyExitCodes(place string) {
	r.does(0, "backup", "create", place)
	r.says(`invalid time ""`, 2, "backup", "restore", place, "--prefix=", "--at=")
	// As on a read-only mount, the result cannot be recorded.
	if err := os.WriteFile(filepath.Join(place, "checked"), nil, 0o600); err != nil {
		r.t.Fatal(err)
	}
	r.says(`failed to record`, 0, "backup", "verify", place)
	var out strings.Builder
	args := []string{
		"backup", "verify", place, "--restore", "--endpoints=unix://" + place + ".sock", "--command-timeout=200ms",
	}
	if code := run(args, strings.NewReader(""), &out, &out); code != cli.ExitUnwell {
		r.t.Errorf("without a cluster to compare with: code %d\n%s", code, out.String())
	}
}

// onWrite calls a function for each write.
type onWrite func()

func (f onWrite) Write(p []byte) (int, error) {
	f()
	return len(p), nil
}

// backupDuringVerify: a backup that appears after verify has read the files is not listed as checked.
func (r *backupRun) backupDuringVerify(place string) {
	r.does(0, "backup", "create", place)
	summary := onWrite(sync.OnceFunc(func() { r.does(0, "backup", "create", place, "--full") }))
	var errs strings.Builder
	if code := run([]string{"backup", "verify", place}, strings.NewReader(""), summary, &errs); code != 0 {
		r.t.Fatalf("code %d\n%s", code, errs.String())
	}
	r.says(`, files *\n.* - *\n$`, 0, "backup", "list", place)
}

func (r *backupRun) restoreIntoFullQuota(place string) {
	for i := range 3 {
		r.put(fmt.Sprint("tenant/", i), "x")
	}
	r.does(0, "backup", "create", place)
	if _, err := r.cli.Delete(r.t.Context(), "tenant/0"); err != nil {
		r.t.Fatal(err)
	}
	r.does(0, "quota", "set", "tenant/", "--keys=1")
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(200 * time.Millisecond) {
		if _, err := r.cli.Put(r.t.Context(), fmt.Sprint("tenant/", time.Since(began)), ""); err != nil {
			break
		}
	}
	for _, flag := range []string{"--dry-run", "--yes"} {
		r.says(`the quota of tenant/ \(1 keys?\) is full`, 1, "backup", "restore", place, "--prefix=tenant/", flag)
	}
}

// concurrentCreates: one request replaces the other, and both commands get a backup.
func (r *backupRun) concurrentCreates(place string) {
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			var out strings.Builder
			args := []string{"backup", "create", place, "--endpoints=" + r.cli.Endpoints()[0]}
			if code := run(args, strings.NewReader(""), &out, &out); code != 0 {
				r.t.Errorf("code %d\n%s", code, out.String())
			}
		})
	}
	wg.Wait()
}
