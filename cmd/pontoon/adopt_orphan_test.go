package main

import (
	"path/filepath"
	"testing"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/internal/tenancy/gate"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestAdoptionWithoutUsableRecord: records are keys, so clients can delete, damage and copy them.
func TestAdoptionWithoutUsableRecord(t *testing.T) {
	t.Parallel()
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	h, ctx := tenantHost{&backupRun{t, d.Client(t)}, t.TempDir()}, t.Context()
	file := filepath.Join(h.dir, "source.db")
	h.put("/source/a", "1")
	h.does(0, "snapshot", "save", file)
	h.does(0, "adopt", "start", "old", "--from-snapshot", file, "--prefix=/source/", "--as=zone/", "--yes")
	adopter := &adopt.Adopter{Destination: h.cli.ActiveConnection()}
	if orphan, err := adopter.FindOrphan(ctx, "old"); orphan != nil || err != nil {
		t.Fatalf("an adoption with a record is the orphan %v, %v", orphan, err)
	}

	h.put(adopt.RecordPrefix+"bad", "{")
	h.put(adopt.RecordPrefix+"copied", `{"name": "copied", "as": "other/", "phase": "following", "base": 4000000000000000, "raised": "2999-01-01T00:00:00Z"}`)
	h.says(`(?s)\nold +"zone/".*copied from another cluster.*failed to read the adoption record`, 0, "adopt", "status")

	h.must(h.cli.Delete(ctx, gate.StatePrefix, clientv3.WithPrefix()))
	h.says("old: its record was deleted.*adopt abort old", 0, "adopt", "status")
	h.says("not found", 1, "adopt", "abort", "typo", "--yes")
	h.says("will accept writes", 0, "adopt", "abort", "old", "--dry-run")
	if _, err := h.cli.Put(ctx, "zone/new", "2"); err == nil {
		t.Fatal("the prefix is open before the abort")
	}
	stalled, err := adopter.FindOrphan(ctx, "old")
	h.must(stalled, err)
	h.says("Removed", 0, "adopt", "abort", "old", "--yes")
	h.put("zone/new", "2")
	if got := h.state("zone/"); got != "zone/a=1 zone/new=2 " {
		t.Errorf("after the abort, the prefix has %s", got)
	}
	h.says("No adoptions", 0, "adopt", "status")

	h.does(0, "adopt", "start", "old", "--from-snapshot", file, "--prefix=/source/", "--as=again/", "--yes")
	if err := adopter.OpenOrphan(ctx, stalled); err == nil {
		t.Error("a stalled abort has opened the prefix of a later adoption")
	}
}
