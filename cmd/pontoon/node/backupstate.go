package node

import (
	"context"
	"maps"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/overview"
)

// backupWitness ties backups to this cluster's history.
type backupWitness struct{ *placement.Client }

var _ archive.Witness = backupWitness{}

// Disks implements archive.Witness. The catalog keeps the records of removed nodes.
func (w backupWitness) Disks(ctx context.Context) (disks []uint64, err error) {
	nodes, err := w.Nodes(ctx)
	for _, n := range nodes {
		disks = append(disks, n.DiskID)
	}
	return disks, err
}

// operatorSettings returns the settings that a backup saves: those that operators have made. The others are
// state that the cluster keeps for itself, and that means nothing to a restored one.
func (n *Node) operatorSettings(ctx context.Context) (map[string][]byte, error) {
	all, err := n.client.Settings(ctx)
	maps.DeleteFunc(all, func(name string, value []byte) bool {
		switch name {
		case overview.EventsSetting, overview.PausedSetting, placement.LeadersSetting,
			placement.ReplicationSetting:
			return true
		}
		return len(value) == 0 || strings.HasPrefix(name, "corrupt/") ||
			strings.HasPrefix(name, "backup/") && !strings.HasPrefix(name, "backup/schedule/")
	})
	return all, err
}
