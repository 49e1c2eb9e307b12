package storage

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Pebble takes a canceled seek for the end of a table, so a call that cuts or places tables must not be cancelable. The race
// is inside Pebble's block cache, where no test can stage it. Compact only waits on its context.
func TestTableEditsAreNotCancelable(t *testing.T) {
	edit := regexp.MustCompile(`\.(Excise|Ingest\w*|Download|NewIterWithContext)\((context\.Background\(\))?`)
	calls := 0
	for _, name := range must(filepath.Glob("*.go")) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		for _, m := range edit.FindAllStringSubmatch(string(must(os.ReadFile(name))), -1) {
			if calls++; m[2] == "" {
				t.Errorf("%s: %s must get context.Background()", name, m[1])
			}
		}
	}
	if calls == 0 {
		t.Error("found no call")
	}
}
