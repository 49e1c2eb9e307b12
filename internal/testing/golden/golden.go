// Package golden compares a program's output with files in testdata. `make generate` writes these files again, or
// `go test PACKAGE -golden.update` for one package. So a review shows what a commit changes for users and for other
// releases.
package golden

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var update = flag.Bool("golden.update", false, "rewrite the golden files")

// Read returns a file in testdata.
func Read(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// Check compares text with a file in testdata.
func Check(t *testing.T, name, text string) {
	t.Helper()
	check(t, filepath.Join("testdata", name), text)
}

func check(t *testing.T, path, text string) {
	t.Helper()
	if *update {
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	old, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if text == string(old) {
		return
	}
	was, is := strings.Split(string(old), "\n"), strings.Split(text, "\n")
	for i := range max(len(was), len(is)) {
		switch {
		case i >= len(was):
			t.Errorf("%s:%d: new: %s", path, i+1, is[i])
		case i >= len(is):
			t.Errorf("%s:%d: gone: %s", path, i+1, was[i])
		case was[i] != is[i]:
			t.Errorf("%s:%d:\n was %s\n is  %s", path, i+1, was[i], is[i])
		default:
			continue
		}
		break
	}
	t.Errorf("if this is meant, run make generate or go test -golden.update, and say in the commit what changes for whom")
}
