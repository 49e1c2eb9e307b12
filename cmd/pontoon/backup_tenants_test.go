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
	clientv3 "go.etcd.io/etcd/client/v3"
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

// TestRevokedLeaseKeepsTTLAndOwner restarts the cluster between a revocation and the next backup.
func TestRevokedLeaseKeepsTTLAndOwner(t *testing.T) {
	longtest.Skip(t)
	t.Parallel()
	dir, backups := t.TempDir(), t.TempDir()
	var lease clientv3.LeaseID
	var before int64
	withTenantHost(t, "blue", func(h tenantHost) {
		h.run(0, "backup create "+filepath.Join(backups, "b"), "")
		blue := h.as("blue")
		lease = blue.grant()
		before = blue.put("session", "v", clientv3.WithLease(lease))
		h.must(blue.cli.Revoke(t.Context(), lease))
		h.must(blue.cli.TimeToLive(t.Context(), lease)) // waits for the drop
	}, "--data-dir="+dir)

	d := startDev(t, "--nodes=1", "--data-dir="+dir)
	defer d.Stop(t)
	h := tenantHost{&backupRun{t, d.Client(t)}, backups}.as("root")
	h.run(0, "backup create $DIR/b", "")
	l, err := h.restored(before).as("blue").cli.TimeToLive(t.Context(), lease)
	if h.must(l, err); l.GrantedTTL != 600 {
		t.Errorf("the tenant's restored lease has a TTL of %d s, want 600 s", l.GrantedTTL)
	}
}
