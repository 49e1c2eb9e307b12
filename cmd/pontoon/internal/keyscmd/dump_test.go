package keyscmd

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCreateFileRemovesPartialOutput(t *testing.T) {
	dir := t.TempDir()
	broken := errors.New("broken stream")
	err := createFile(filepath.Join(dir, "f"), func(w io.Writer) error {
		_, err := io.WriteString(w, "first line\n")
		return errors.Join(err, broken)
	})
	left, _ := os.ReadDir(dir)
	if !errors.Is(err, broken) || len(left) > 0 {
		t.Errorf("got error %v and files %v, want the failure and no file", err, left)
	}
}

func TestCreateFileKeepsFileThatAppearsMeanwhile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	err := createFile(path, func(io.Writer) error { return os.WriteFile(path, []byte("other"), 0o600) })
	if err == nil || !strings.Contains(err.Error(), "already exists") {
		t.Errorf("got error %v, want a refusal", err)
	}
	if kept, _ := os.ReadFile(path); string(kept) != "other" {
		t.Errorf("the file was replaced with %q", kept)
	}
}
