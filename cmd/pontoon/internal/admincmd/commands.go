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
	return []*cobra.Command{
		newClusterCommand(), newTopCommand(), newNodeCommand(), newRangeCommand(), newBalanceCommand(), newJobCommand(),
		newQuotaCommand(), newRuleCommand(), tenant, newAuditCommand(), newDebugCommand(), newConsoleCommand(), newVersionCommand(),

		cli.FormerName("heat", "top prefixes", newTopPrefixesCommand()),
		cli.FormerName("leases", "tenant leases", newLeasesCommand()),
		cli.FormerName("memory", "debug memory", newMemoryCommand()),
		cli.FormerName("namespace", "tenant namespace", newNamespaceCommand()),
		cli.FormerName("simulate", "balance simulate", newSimulateCommand()),
		cli.FormerName("slow", "debug slow", newSlowCommand()),
		cli.FormerName("transactions", "debug transactions", newTransactionsCommand()),
		cli.FormerName("watchers", "top watchers", newWatchersCommand()),
	}
}
