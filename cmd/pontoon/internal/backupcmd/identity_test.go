package backupcmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
)

func TestIdentityFileAsEditorsSaveIt(t *testing.T) {
	id, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	key, file := id.String(), filepath.Join(t.TempDir(), "key.txt")
	for text, valid := range map[string]bool{
		"\ufeff# a comment\r\n" + key + "\r\n\r\n":                         true,
		"\xff\xfe" + strings.Join(strings.Split(key, ""), "\x00") + "\x00": true,
		key[:20]: false,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenArchive(t.TempDir(), file); (err == nil) != valid || err != nil && !strings.Contains(err.Error(), file) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
