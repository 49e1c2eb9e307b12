package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// habits maps what users of etcdctl, kubectl and other databases type to the command that does it here.
var habits = map[string]string{
	"status": "cluster status", "health": "cluster status", "endpoint": "cluster status", "alarm": "cluster status",
	"cluster-info": "cluster status", "upgrade": "cluster finish-upgrade", "logs": "node log",
	"member": "node list", "member add": "server --join", "member remove": "node decommission",
	"move-leader": "range transfer-leader", "cordon": "node drain", "uncordon": "node undrain", "join": "server --join",
	"start": "server", "run": "server", "demo": "dev", "ui": "console", "dashboard": "console", "diagnose": "debug",
	"migrate": "import", "pitr": "backup", "rebalance": "balance", "scheduler": "balance", "placement": "balance",
	"limit": "quota", "ratelimit": "quota", "shard": "range", "region": "range", "zone": "rule", "constraint": "rule",
	"hot": "top ranges", "hotspots": "top ranges", "heat": "top prefixes", "load": "top",

	"node add": "server --join", "node join": "server --join", "node create": "server --join",
	"node remove": "node decommission", "node delete": "node decommission", "node rm": "node decommission",
	"node cordon": "node drain", "node uncordon": "node undrain", "node status": "node list", "node top": "top nodes",
	"range top": "top ranges", "range hot": "top ranges", "range status": "range list",
	"balance status": "balance plan", "balance history": "balance plan", "balance log": "balance plan",
	"balance show": "balance plan", "balance list": "balance plan",
	"cluster health": "cluster status", "cluster info": "cluster status", "cluster upgrade": "cluster finish-upgrade",
	"tenant export": "snapshot save --tenant", "tenant import": "adopt start --tenant",
	"tenant restore": "backup restore --tenant", "top tenants": "top users", "top keys": "top prefixes",
	"top pod": "top clients", "top pods": "top clients",
}

// synonyms are verbs that mean the same. Each command uses one of a set.
var synonyms = [][]string{
	{"list", "ls", "get"},
	{"show", "describe", "get", "info", "inspect", "status"},
	{"remove", "delete", "rm", "del", "drop", "unset", "cancel"},
	{"create", "add", "new", "save"},
	{"set", "update", "edit"},
}

// etcdctlCommands work with a Pontoon cluster.
var etcdctlCommands = strings.Fields(`alarm auth check compaction defrag del elect endpoint get lease lock make-mirror member
	move-leader put role txn user watch`)

// UnknownCommand returns the error for words that do not begin with a subcommand of parent.
func UnknownCommand(parent *cobra.Command, words []string) error {
	text := fmt.Sprintf("unknown command %q", strings.TrimSpace(pathOf(parent)+" "+words[0]))
	etcdctl := !parent.HasParent() && slices.Contains(etcdctlCommands, words[0])
	meant := byHabit(parent, words)
	if meant == nil && !etcdctl {
		meant = bySpelling(parent, words[0])
	}
	if etcdctl {
		text += fmt.Sprintf("; etcdctl %s works with this cluster", words[0])
	}
	switch {
	case meant != nil:
		text += "; did you mean pontoon " + strings.Join(meant, " or pontoon ") + "?"
	case !etcdctl:
		text += "; see " + parent.CommandPath() + " --help"
	}
	return Usagef("%s", text)
}

// byHabit returns the commands that do what words do in another tool.
func byHabit(parent *cobra.Command, words []string) []string {
	for n := min(len(words), 2); n > 0; n-- {
		if path, ok := habits[strings.TrimSpace(pathOf(parent)+" "+strings.Join(words[:n], " "))]; ok {
			return []string{path}
		}
	}
	verb := words[0]
	if !parent.HasParent() && len(words) > 1 { // kubectl puts the verb first: get nodes, describe node
		if noun := child(parent, strings.TrimSuffix(words[1], "s")); noun != nil {
			return byHabit(noun, words[:1])
		}
	}
	var paths []string
	for _, c := range parent.Commands() {
		same := func(verbs []string) bool { return slices.Contains(verbs, verb) && slices.Contains(verbs, c.Name()) }
		if c.Name() == verb || slices.ContainsFunc(synonyms, same) {
			paths = append(paths, pathOf(c))
		}
	}
	return paths
}

// bySpelling returns the subcommands of parent whose names are most similar to word. If none is within one edit, it prefers
// the commands with exactly that name elsewhere in the tree, provided that they are few.
func bySpelling(parent *cobra.Command, word string) []string {
	const elsewhereMax = 3
	var near []string
	least := min(2, len(word)/2)
	for _, c := range parent.Commands() {
		d := editDistance(c.Name(), word)
		if len(word) > 2 && strings.HasPrefix(c.Name(), word) {
			d = 1
		}
		if d > least {
			continue
		}
		if d < least {
			near, least = nil, d
		}
		near = append(near, pathOf(c))
	}
	if elsewhere := named(parent.Root(), word); len(elsewhere) > 0 && len(elsewhere) <= elsewhereMax && (near == nil || least > 1) {
		return elsewhere
	}
	return near
}

// named returns the paths of the commands below c that have the given name.
func named(c *cobra.Command, name string) (paths []string) {
	for _, sub := range Tree(c.Commands()...) {
		if sub.Name() == name {
			paths = append(paths, pathOf(sub))
		}
	}
	return paths
}

func child(c *cobra.Command, name string) *cobra.Command {
	i := slices.IndexFunc(c.Commands(), func(sub *cobra.Command) bool { return sub.Name() == name })
	if i < 0 {
		return nil
	}
	return c.Commands()[i]
}
