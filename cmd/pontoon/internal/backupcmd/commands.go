// Package backupcmd has the commands that copy a cluster's data: backup, snapshot and salvage.
package backupcmd

import "github.com/spf13/cobra"

// Commands returns the top-level commands of this package.
func Commands() []*cobra.Command {
	return []*cobra.Command{
		newSnapshotCommand(), newBackupCommand(), newSalvageCommand(),
	}
}
