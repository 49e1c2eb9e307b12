// Package backupcmd has the commands that copy a cluster's data: backup, snapshot and salvage.
package backupcmd

import "github.com/spf13/cobra"

// Commands returns the top-level commands of this package. restore is `snapshot restore`, which has the
// flags of the server.
func Commands(restore *cobra.Command) []*cobra.Command {
	return []*cobra.Command{
		newSnapshotCommand(restore), newBackupCommand(), newSalvageCommand(),
	}
}
