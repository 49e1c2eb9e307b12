package upgrade

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
)

// TestRollingUpgrade is the rolling upgrade from the previous release. Old and new nodes write to one backup
// location in turn, and it has to restore at every stage.
func TestRollingUpgrade(t *testing.T) {
	c := start(t, checkout.Latest, 3, func(c *cluster) string { return c.last })
	location := filepath.Join(t.TempDir(), "backups")
	backUp := func(at []*proc.Node) {
		c.try(at, "backup", "create", location)
		c.try(at, "backup", "verify", location, "--restore")
	}
	if out, err := c.pontoonAt(c.Nodes, "backup", "create", location); err == nil || !strings.Contains(out, "binary of the node's release") {
		t.Errorf("without an upgraded node, the new command does not name the one to use: %v\n%s", err, out)
	}
	if _, err := c.command(c.last, c.Nodes, "backup", "create", location); err != nil {
		t.Error(err)
	}
	mixed := func(upgraded []*proc.Node) {
		backUp(upgraded)
		c.try(upgraded, "snapshot", "save", filepath.Join(t.TempDir(), "snapshot.db"))
		c.try(upgraded, "quota", "set", "/tenant/", "--keys", "1000")
		c.changeWithBothReleases(upgraded)
		c.try(upgraded, "range", "split", "k/load/3", "--yes")
		c.try(upgraded, "range", "merge", "k", "--yes")
		switch {
		case len(upgraded) == len(c.Nodes):
		case !c.gainsFeatures():
			c.awaitFinishUpgrade(upgraded, "cannot finalize")
		default:
			out, err := c.pontoonAt(upgraded, "cluster", "finish-upgrade", "--yes")
			if err == nil || !strings.Contains(out, "earlier release") {
				t.Errorf("the upgrade was finalized although nodes run the last release: %v\n%s", err, out)
			}
		}
	}
	c.upgradeUnderLoad(mixed, func() {
		c.finish()
		backUp(c.Nodes)
		c.well()
	})
}

// changeWithBothReleases changes one record with the commands of both releases. The new one has to find an upgraded node.
func (c *cluster) changeWithBothReleases(upgraded []*proc.Node) {
	c.t.Helper()
	if _, err := c.command(c.last, upgraded, "balance", "pause", "hot", "--yes"); err != nil {
		c.t.Error(err)
	}
	c.try(c.Nodes, "balance", "settings", "stepsMax=900", "--yes")
	out, err := c.command(c.last, c.Nodes, "balance", "resume", "merge", "--dry-run")
	if err != nil || !strings.Contains(out, "after this change: hot.") {
		c.t.Errorf("the pause is gone: %v\n%s", err, out)
	}
	c.try(upgraded, "balance", "resume", "--yes")
}
