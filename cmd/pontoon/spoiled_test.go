package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
)

// TestSpoiledBackup uses a full backup that release 0.7.0 wrote while it met a corrupt block, and an increment. The hash
// is the one that their cluster reported.
func TestSpoiledBackup(t *testing.T) {
	dir := t.TempDir()
	place, file := filepath.Join(dir, "backups"), filepath.Join(dir, "all.db")
	if err := os.CopyFS(place, os.DirFS("../../backup/archive/testdata/21e2143-spoiled")); err != nil {
		t.Fatal(err)
	}
	says := func(pattern string, code int, args ...string) {
		t.Helper()
		var out strings.Builder
		got := run(args, strings.NewReader(""), &out, &out)
		if got != code || !regexp.MustCompile("(?s)"+pattern).MatchString(out.String()) {
			t.Errorf("%q: exit code %d, want %d with %s:\n%s", args, got, code, pattern, out.String())
		}
	}
	says(`revision 14 has repeated versions.*can restore it.*create a full backup`, cli.ExitUnwell, "backup", "verify", place)
	says(`its hash is 1904454259.*failed to compare.*repeats versions`, cli.ExitUnwell,
		"backup", "verify", place, "--restore", "--endpoints=unix://"+place+".sock", "--command-timeout=200ms")
	says(` full .* incr `, 0, "backup", "list", place)
	says(`1002 keys, 1002 versions`, 0, "import", place, "--data-dir", t.TempDir())
	says(`revision 15`, 0, "backup", "restore", place, "--out", file)
	says(`Pontoon snapshot, revisions 2 to 15.*1002 keys`, 0, "snapshot", "restore", file, "--data-dir", t.TempDir())
}
