package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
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

func TestEncryptedLocationNamesNoTenant(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	withTenantHost(t, "acme-corp", func(h tenantHost) {
		id, err := age.GenerateHybridIdentity()
		h.must(id, err)
		h.must(nil, os.WriteFile(filepath.Join(h.dir, "identity"), []byte(id.String()), 0o600))
		h.put("/acme-corp/k", "<<v>>")
		h.as("acme-corp").grant()
		h.run(0, "backup create $DIR/b --recipient "+id.Recipient().String(), "")
		manifests, _ := filepath.Glob(filepath.Join(h.dir, "b", "manifests", "*"))
		h.wantAbsent(strings.TrimPrefix(manifests[0], h.dir), "acme-corp")
		h.run(0, "backup verify $DIR/b", "")
		h.run(1, "backup restore $DIR/b --output $DIR/f", "--identity")
		h.run(0, "backup restore $DIR/b --output $DIR/f --identity $DIR/identity", "1 tenant")
		h.wantAbsent("f", archive.SecretSetting)

		for _, linearizable := range []bool{false, true} {
			resp, err := pontoonpb.NewAdminClient(h.cli.ActiveConnection()).Settings(t.Context(), &pontoonpb.SettingsRequest{Linearizable: linearizable})
			if err != nil || strings.Contains(resp.String(), archive.SecretSetting) {
				t.Errorf("root reads the settings %v, want them without the secret (%v)", resp, err)
			}
		}
	})
}
