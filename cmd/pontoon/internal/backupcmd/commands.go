// Package backupcmd has the commands that copy a cluster's data: backup, snapshot and salvage.
package backupcmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

// Commands returns the top-level commands of this package. restore is `snapshot restore`, which has the
// flags of the server.
func Commands(restore *cobra.Command, inPlace Restorer) []*cobra.Command {
	salvage := newSalvageCommand()
	cli.AliasFlag(salvage, "output", "out")
	return []*cobra.Command{newSnapshotCommand(restore), newBackupCommand(inPlace), salvage}
}
