package upgrade

import (
	"path/filepath"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// TestUpgradeFromRelease2 upgrades a cluster of the second release. That release has backups, so one location
// is written by old and new nodes in turn, and has to restore at every stage.
func TestUpgradeFromRelease2(t *testing.T) {
	c := start(t, checkout.Release2, 3, func(c *cluster) string { return c.last })
	location := filepath.Join(t.TempDir(), "backups")
	backUp := func(at []*proc.Node) {
		c.try(at, "backup", "create", location)
		c.try(at, "backup", "verify", location, "--restore")
	}
	c.try(c.Nodes, "backup", "create", location)
	mixed := func(upgraded []*proc.Node) {
		backUp(upgraded)
		c.try(upgraded, "snapshot", "save", filepath.Join(t.TempDir(), "snapshot.db"))
		c.try(upgraded, "quota", "set", "/tenant/", "--keys", "1000")
		c.try(upgraded, "range", "split", "k/load/3", "--yes")
		c.try(upgraded, "range", "merge", "k", "--yes")
	}
	c.upgradeUnderLoad(mixed, func() {
		t.Log(c.must("cluster", "finish-upgrade", "--yes"))
		backUp(c.Nodes)
		c.well()
	})
}
