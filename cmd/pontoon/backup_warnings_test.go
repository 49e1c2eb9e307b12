package main

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive"
)

// These are scenarios of TestBackupOperations.

func (r *backupRun) vanishedLocation(place string) {
	r.says(`does not exist`, 1, "backup", "verify", place)
	r.says(`warning: failed to verify .* does not exist`, 0, "backup", "schedule", place, "--every=1h")
	if out := r.does(0, "backup", "create", place); strings.Contains(out, "warning") {
		r.t.Errorf("an intact location: %s", out)
	}
	if err := os.Rename(place, place+".moved"); err != nil {
		r.t.Fatal(err)
	}
	r.says(`check that it is mounted; to accept the loss`, 1, "backup", "create", place, "--yes")
	r.does(0, "backup", "schedule", place, "--every=2h")
	r.says(`check that it is mounted.*--accept-loss`, 1, "backup", "create", place, "--full", "--yes")
	r.says(`warning: .*vanished: earlier backups are missing`, 0, "backup", "schedule")
	r.says(`does not exist`, 1, "backup", "list", place)
	r.says(`(?s)full backup.*warning: .*earlier backups are missing`, 0, "backup", "create", place, "--accept-loss")
	r.does(0, "backup", "create", place, "--yes")
	r.says(`warning: --off ignores --every, --keep`, 0, "backup", "schedule", place, "--off", "--every=1h", "--keep=1d")
}

func (r *backupRun) foreignLocation(place string) {
	if err := os.CopyFS(place, os.DirFS("../../backup/archive/testdata/9a48ee3")); err != nil {
		r.t.Fatal(err)
	}
	r.says(`contains the backups of cluster`, 1, "backup", "schedule", place)
	r.says(`no schedule for`, 1, "backup", "schedule", place, "--off")
}

func (r *backupRun) damagedChain(place string) {
	r.put("damaged", "1")
	r.does(0, "backup", "create", place)
	r.does(0, "backup", "verify", place)
	r.put("damaged", "2")
	r.does(0, "backup", "create", place)
	r.does(0, "backup", "verify", place)
	pieces, _ := filepath.Glob(filepath.Join(place, "data", "0-*", "*.zst"))
	if len(pieces) == 0 || os.Truncate(pieces[0], 5) != nil {
		r.t.Fatalf("failed to truncate one of %q", pieces)
	}
	r.says(`create a full backup now`, 1, "backup", "verify", place, "--restore")
	r.says(`corrupt .* - *\n.* broken .* - *\n`, 0, "backup", "list", place)
	r.says(` broken `, 0, "backup", "list", place, "--limit=1")
	r.says(`full backup`, 0, "backup", "create", place)
	r.says(`(?s)was restored.*newest chain is intact.*prune`, 1, "backup", "verify", place, "--restore")
	r.says(`full .*restored`, 0, "backup", "list", place)
	r.does(0, "backup", "prune", place, "--keep=0s")
	r.does(0, "backup", "verify", place)
}

func (r *backupRun) replacedFullRequest(place string) {
	r.does(0, "backup", "create", place)
	r.does(0, "backup", "create", place, "--full", "--no-wait")
	r.does(0, "backup", "create", place)
	a, err := archive.Open(place)
	if err != nil {
		r.t.Fatal(err)
	}
	refs, err := a.Backups(r.t.Context())
	if err != nil || len(refs) < 2 || refs[1].Base != 0 {
		r.t.Errorf("the second backup is not full: %+v, %v", refs, err)
	}
}
