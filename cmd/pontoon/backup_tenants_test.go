package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
)

// wantAbsent checks that a file does not contain a text.
func (h tenantHost) wantAbsent(file, text string) {
	h.t.Helper()
	data, err := os.ReadFile(filepath.Join(h.dir, file))
	h.must(nil, err)
	if bytes.Contains(data, []byte(text)) {
		h.t.Errorf("%s contains %q", file, text)
	}
}

func TestNewFilesLackDeletedTenant(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	dir := t.TempDir()
	withTenantHost(t, "blue green", func(h tenantHost) {
		h.put("/blue/password", "<<old>>")
		h.put("/blue/password", "<<new>>")
		h.put("/green/k", "<<green1>>")
		h.run(0, "backup create $DIR/chain", "")
		h.run(0, "tenant delete blue --yes", "history stays on disk")
		h.run(0, "backup verify $DIR/chain --restore", "matches the cluster")
		h.put("/green/k", "<<green2>>")

		h.run(0, "snapshot save $DIR/f", "")
		h.wantAbsent("f", "/blue/password")
		h.wantValues("f", "<<green1>><<green2>>")
		for _, location := range []string{"$DIR/chain", "$DIR/full"} {
			h.run(0, "backup create "+location, "")
			h.run(0, "backup verify "+location+" --restore", "matches the cluster")
			h.run(0, "backup restore "+location+" --output $DIR/f", "")
			h.wantValues("f", "<<green1>><<green2>>")
		}
	}, "--data-dir="+dir)

	stores, _ := filepath.Glob(filepath.Join(dir, "*", "placement"))
	salvaged := tenantHost{&backupRun{t: t}, t.TempDir()}
	args := []string{"salvage", filepath.Dir(stores[0]), "--yes", "--out", filepath.Join(salvaged.dir, "f")}
	if run(args, strings.NewReader(""), t.Output(), t.Output()) != 0 {
		t.Fatal("the salvage failed")
	}
	salvaged.wantValues("f", "<<green1>><<green2>>")
}
