package migrate

import (
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/pontoon-kv/pontoon/internal/sys/fsync"
	"github.com/pontoon-kv/pontoon/internal/text/flagerr"
	"github.com/pontoon-kv/pontoon/storage"
)

// A member whose peers are all down cannot tell a disaster from a power cut after which it is the first to start. But it can
// tell a --force-new-cluster that was just set from one that has been in its configuration since before it got those peers.

// forcedMarker is an empty file that exists if the node's last start was with --force-new-cluster.
const forcedMarker = "started-with-force-new-cluster"

// recordForceFlag updates forcedMarker. It must be called before the node can get peers.
func (d *DataDir) recordForceFlag() error {
	marker := filepath.Join(d.DataDir, forcedMarker)
	if !d.ForceNewCluster {
		if !exists(vfs.Default, marker) {
			return nil
		}
		return os.Remove(marker)
	}
	if err := storage.MakeDir(vfs.Default, d.DataDir); err != nil {
		return err
	}
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		return err
	}
	return fsync.Dir(vfs.Default, d.DataDir)
}

// checkForceFlagIsNew returns an error if the flag was left set. The caller knows that the node has peers.
func (d *DataDir) checkForceFlagIsNew() error {
	marker := filepath.Join(d.DataDir, forcedMarker)
	if !exists(vfs.Default, marker) {
		return nil
	}
	return flagerr.Invalid("force-new-cluster", "was already set at the last start, and the cluster has had other members since, so nothing was changed").
		Fix("remove the flag to rejoin them; if they are lost, or this is a copy for a drill, delete %s and start again", marker)
}
