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
	{"manage", "Cluster Management Commands:", []string{"balance", "cluster", "job", "node", "quota", "range", "rule", "tenant"}},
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

// movedTo is the annotation of a former name. Its value is the current path, without "pontoon".
const movedTo = "moved-to"

// FormerName turns cmd into a hidden alias with the name that it had in an earlier release. cmd must be a second instance
// of the command whose path is current.
func FormerName(name, current string, cmd *cobra.Command) *cobra.Command {
	cmd.Use = name + strings.TrimPrefix(cmd.Use, cmd.Name())
	cmd.Long = "This is the former name of pontoon " + current + "."
	cmd.Hidden, cmd.Annotations = true, map[string]string{movedTo: current}
	return cmd
}

// CurrentName returns the path of the command that cmd is a former name of, or "".
func CurrentName(cmd *cobra.Command) string { return cmd.Annotations[movedTo] }

// pathOf returns the path of a command without "pontoon".
func pathOf(cmd *cobra.Command) string {
	_, path, _ := strings.Cut(cmd.CommandPath(), " ")
	return path
}
