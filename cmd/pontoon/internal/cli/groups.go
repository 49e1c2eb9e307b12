package cli

import (
	"slices"

	"github.com/spf13/cobra"
)

// commandGroups are the sections of pontoon --help. Other commands appear under "Additional Commands".
var commandGroups = []struct {
	id, title string
	commands  []string
}{
	{"server", "Server Commands:", []string{"dev", "server"}},
	{"manage", "Cluster Management Commands:", []string{
		"balance", "cluster", "job", "leases", "namespace", "node", "quota", "range", "rule", "tenant",
	}},
	{"backup", "Backup and Migration Commands:", []string{"adopt", "backup", "import", "salvage", "snapshot"}},
	{"monitor", "Monitoring Commands:", []string{"audit", "console", "heat", "top"}},
	{"debug", "Troubleshooting Commands:", []string{"debug", "memory", "simulate", "slow", "transactions", "watchers"}},
}

// suggestFor maps a command to the words that users of similar tools type for it.
var suggestFor = map[string][]string{
	"backup":   {"restore", "pitr"},
	"balance":  {"rebalance", "scheduler", "placement"},
	"cluster":  {"status", "health", "events", "settings", "upgrade"},
	"console":  {"ui", "dashboard"},
	"debug":    {"bundle", "diagnose"},
	"dev":      {"demo"},
	"heat":     {"hotspots"},
	"import":   {"migrate"},
	"node":     {"drain", "undrain", "cordon", "uncordon", "decommission"},
	"quota":    {"limit", "ratelimit"},
	"range":    {"split", "merge", "recover", "shard", "region"},
	"rule":     {"zone", "constraint"},
	"server":   {"start", "run"},
	"snapshot": {"restore", "save"},
}

// groupCommands assigns the top-level commands their help sections and suggestions.
func groupCommands(root *cobra.Command) {
	for _, c := range root.Commands() {
		c.SuggestFor = suggestFor[c.Name()]
	}
	for _, g := range commandGroups {
		root.AddGroup(&cobra.Group{ID: g.id, Title: g.title})
		for _, c := range root.Commands() {
			if slices.Contains(g.commands, c.Name()) {
				c.GroupID = g.id
			}
		}
	}
}
