package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// commandGroups are the sections of pontoon --help. Other commands appear under "Additional Commands".
var commandGroups = []struct {
	id, title string
	commands  []string
}{
	{"server", "Server Commands:", []string{"dev", "server"}},
	{"manage", "Cluster Management Commands:", []string{
		"balance", "cluster", "context", "job", "keys", "node", "quota", "range", "rule", "tenant",
	}},
	{"backup", "Backup and Migration Commands:", []string{"adopt", "backup", "import", "salvage", "snapshot"}},
	{"monitor", "Monitoring Commands:", []string{"audit", "console", "debug", "top"}},
}

// groupCommands assigns the top-level commands their help sections.
func groupCommands(root *cobra.Command) {
	for _, g := range commandGroups {
		root.AddGroup(&cobra.Group{ID: g.id, Title: g.title})
		for _, c := range root.Commands() {
			if slices.Contains(g.commands, c.Name()) {
				c.GroupID = g.id
			}
		}
	}
}

// pathOf returns the path of a command without "pontoon".
func pathOf(cmd *cobra.Command) string {
	_, path, _ := strings.Cut(cmd.CommandPath(), " ")
	return path
}

// Tree returns commands and all commands below them, each before its subcommands.
func Tree(commands ...*cobra.Command) (all []*cobra.Command) {
	for _, cmd := range commands {
		all = append(all, cmd)
		all = append(all, Tree(cmd.Commands()...)...)
	}
	return all
}
