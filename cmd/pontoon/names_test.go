package main

import (
	"strings"
	"testing"
)

func TestFewTopLevelCommands(t *testing.T) {
	if n := len(newRootCommand().Commands()); n > 22 {
		t.Errorf("the help lists %d commands besides help and completion, expected at most 22", n)
	}
}

func TestSuggestions(t *testing.T) {
	for typed, want := range map[string]string{
		"status": "cluster status", "--endpoints=a status": "cluster status", "endpoint health": "cluster status",
		"member list": "node list", "member remove 1": "node decommission", "rebalance": "balance",
		"get nodes": "node list or pontoon node show", "describe node n1": "node show", "delete node n1": "node decommission",
		"drain n1": "node drain", "drain node n1": "node drain", "split": "range split", "nodes": "node",
		"restore": "backup restore or pontoon snapshot restore", "rnage list": "range", "heat": "top prefixes",
		"node add": "server --join", "node remove n1 --yes": "node decommission", "node cordon n1": "node drain",
		"node ls": "node list", "range ls": "range list", "range lst": "range list", "range describe 3": "range show",
		"range transfer 3": "range transfer-leader", "balance status": "balance plan", "job rm 1": "job cancel",
		"tenant export blue": "snapshot save --tenant", "tenant rm blue": "tenant delete", "top range": "top ranges",
		"tenant namespace ls": "tenant namespace list", "cluster bundle": "debug bundle", "top pods": "top clients",
		"node remove --help": "node decommission", "help node remove": "node decommission", "help status": "cluster status",
		"top keys -h": "top prefixes", "status --help": "cluster status",
		"range hot": "top ranges", "watchers": "top watchers", "leases list": "tenant leases", "namespace list": "tenant namespace",
		"memory": "debug memory", "slow": "debug slow", "transactions": "debug transactions", "simulate": "balance simulate",
	} {
		var out strings.Builder
		code := run(strings.Fields(typed), strings.NewReader(""), &out, &out)
		if got := out.String(); code != 2 || !strings.HasPrefix(got, "pontoon: unknown command ") ||
			!strings.HasSuffix(got, "; did you mean pontoon "+want+"?\n") {
			t.Errorf("pontoon %s: code %d, expected 2 and a suggestion of %q: %s", typed, code, want, got)
		}
	}
	for typed, want := range map[string]string{
		"put a b": "; etcdctl put works with this cluster\n", "get key": "; etcdctl get works with this cluster\n",
		"nonsense": "; see pontoon --help\n", "node nonsense": `"node nonsense"; see pontoon node --help` + "\n",
	} {
		var out strings.Builder
		if run(strings.Fields(typed), strings.NewReader(""), &out, &out); !strings.HasSuffix(out.String(), want) {
			t.Errorf("pontoon %s: expected %q: %s", typed, want, out.String())
		}
	}
}
