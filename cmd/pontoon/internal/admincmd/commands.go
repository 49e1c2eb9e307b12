// Package admincmd has the commands that inspect and change a running cluster, one file for each noun. It also
// has simulate and version. cluster.go is an example of a command that reads, range_change.go of commands that
// change something.
package admincmd

import "github.com/spf13/cobra"

// Commands returns the top-level commands of this package.
func Commands() []*cobra.Command {
	return []*cobra.Command{
		newClusterCommand(), newTopCommand(), newNodeCommand(), newRangeCommand(), newHeatCommand(),
		newBalanceCommand(), newJobCommand(), newQuotaCommand(), newRuleCommand(), newAuditCommand(), newMemoryCommand(),
		newTenantCommand(), newNamespaceCommand(), newLeasesCommand(),
		newSlowCommand(), newWatchersCommand(), newTransactionsCommand(), newDebugCommand(),
		newSimulateCommand(), newConsoleCommand(), newVersionCommand(),
	}
}
