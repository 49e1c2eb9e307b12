// Package admincmd has the commands that inspect and change a running cluster, one file for each noun. It also
// has version. cluster.go is an example of a command that reads, range_change.go of commands that change something.
package admincmd

import (
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/spf13/cobra"
)

// Commands returns the top-level commands of this package.
func Commands() []*cobra.Command {
	tenant := newTenantCommand()
	tenant.AddCommand(newNamespaceCommand(), newLeasesCommand())
	commands := []*cobra.Command{
		newClusterCommand(), newTopCommand(), newNodeCommand(), newRangeCommand(), newBalanceCommand(), newJobCommand(),
		newQuotaCommand(), newRuleCommand(), tenant, newAuditCommand(), newDebugCommand(), newConsoleCommand(),
	}
	for _, cmd := range cli.Tree(commands...) {
		if cmd.ValidArgsFunction == nil && !cmd.HasSubCommands() {
			cmd.ValidArgsFunction = cli.NoFile // their arguments are keys and names
		}
	}
	return append(commands, newVersionCommand())
}
