package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/internal/testing/testport"
)

func TestRuleCommands(t *testing.T) {
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	r := &backupRun{t: t, cli: d.Client(t)}
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "rules.yaml")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	r.says(`(?s)"/a/" will have 3 replicas.*will add 2 ranges.*cannot be met: it needs 3 eligible nodes.*Dry run`, 0,
		"rule", "set", "/a/", "--replicas=3", "--dry-run")
	r.says(`"rules": \[\]`, 0, "rule", "list", "-o", "json")
	r.says(`pass --yes`, 2, "rule", "set", "/a/", "--replicas=3")
	r.says(`expected NAME=VALUE`, 2, "rule", "set", "/a/", "--require=ssd")
	r.says(`expected one prefix`, 2, "rule", "set", "--replicas=3")
	r.says(`its prefix is`, 1, "cluster", "settings", "rule/x={}", "--yes")
	r.says(`one NAME=VALUE per list entry`, 1, "cluster", "settings", `rule/={"forbid":["zone=a,zone=b"],"fallback":true}`, "--yes")
	r.says(`must state "fallback"`, 1, "cluster", "settings", `rule/={"forbid":["zone=a"]}`, "--yes")
	for text, want := range map[string]string{
		"rules: [{replicas: 3}]":                 "line 1: the rule has no prefix",
		"rules: [{prefix: a, replica: 3}]":       `unknown field "replica"`,
		"rules: [{prefix: a}, {prefix: a}]":      "two rules",
		"rules: [{prefix: a}]\n---\nrules: []\n": "one YAML document",
		"":                                       "expected a list",
	} {
		r.says(want, 2, "rule", "set", "--file", file(text))
	}

	rules := file(`rules: [{prefix: "", forbid: [role=events], fallback: true}, {prefix: /a/, require: [role=events]}]`)
	r.says(`(?s)0 of \d+ ranges break the rule for "".*the rule for "/a/" cannot be met`, 1, "balance", "simulate", "--live", rules)
	r.says(`(?s)^{\s+"set": .*"effects": .*"applied": false\s+}\n.*Dry run`, 0, "rule", "set", "--file", rules, "--dry-run", "-o", "json")
	r.says(`"applied": true`, 0, "rule", "set", "--file", rules, "--yes", "-o", "json")
	r.says(`(?s)role=events +yes .*"/a/" +1 \(default\) +role=events +- +no .* cannot be met.*warning: .*add or label nodes`, 0, "rule", "list")
	r.says(`the placement rule for "/a/" cannot be met`, 3, "cluster", "status")
	r.says(`Tolerates  no node failures\nDisks`, 3, "cluster", "status")
	r.says(`inherits nothing from the rule for "/a/"`, 0, "rule", "set", "/a/b/", "--dry-run")
	r.says(`1 replica now, 1 afterwards`, 0, "cluster", "settings", "replication=", "--dry-run")
	r.says(`already has these rules`, 0, "rule", "set", "--file", file(r.does(0, "rule", "list", "-o", "yaml")))
	r.does(0, "rule", "set", "/a/", "--require=disk=ssd", "--yes")
	r.says(`set=.*prefix:/a/,require:\[role=events\]`, 0, "audit", "--method=RuleSet")
	r.says(`set=.*prefix:/a/,require:\[disk=ssd\]`, 0, "audit", "--method=RuleSet")

	// The first removal takes the decoded prefix, and the second the literal one that an earlier release would have stored.
	for _, prefix := range []string{`/bin/\x00`, `"/bin/\\x00"`} {
		r.does(0, "rule", "set", prefix, "--yes")
		r.does(0, "quota", "set", prefix, "--keys=1")
	}
	for _, want := range []string{`for "/bin/\\x00"`, `for "/bin/\\\\x00"`} {
		r.says(want, 0, "rule", "remove", `/bin/\x00`, "--yes")
		r.says(want, 0, "quota", "remove", `/bin/\x00`)
	}

	r.does(0, "rule", "set", "/t\t", "--yes")
	r.does(0, "rule", "remove", `"/t\t"`, "--yes") // as rule list prints it

	r.says(`no rule for "/b/"`, 1, "rule", "remove", "/b/", "--dry-run")
	r.says(`"remove": \[\s+"",\s+"/a/"`, 0, "rule", "remove", "", "/a/", "--yes", "-o", "json")
	r.says(`"rules": \[\]`, 0, "rule", "list", "-o", "json")
}

// TestRestoredRules: a cluster that is started from a backup splits at the boundaries of the backup's rules.
func TestRestoredRules(t *testing.T) {
	longtest.SlowUnderRace(t)
	t.Parallel() // it mostly waits
	d := startDev(t, "--nodes=1")
	r, location := &backupRun{t: t, cli: d.Client(t)}, filepath.Join(t.TempDir(), "backups")
	r.put("/t/k", "v")
	r.does(0, "rule", "set", "/t/", "--forbid=role=events", "--yes")
	r.does(0, "rule", "set", "/u/", "--replicas=3", "--yes")
	r.does(0, "backup", "create", location)
	d.Stop(t)

	// The import must describe the cluster that pontoon dev starts.
	dir, peer := t.TempDir(), testport.Addr(t)
	layout := `{"nodes": 1, "peerPorts": [` + peer[strings.LastIndex(peer, ":")+1:] + `]}`
	if err := os.WriteFile(filepath.Join(dir, "dev.json"), []byte(layout), 0o600); err != nil {
		t.Fatal(err)
	}
	restore := func(flags ...string) []string {
		return append([]string{
			"import", location, "--data-dir", filepath.Join(dir, "n1"), "--name=n1",
			"--initial-cluster-token=pontoon-dev", "--initial-cluster=n1=http://" + peer, "--initial-advertise-peer-urls=http://" + peer,
		}, flags...)
	}
	r.says(`"/t/" may exclude this node.*--node-labels`, 1, restore()...)
	r.says(`"/t/" excludes this node.*--allow-excluded-replicas`, 1, restore("--node-labels=role=events")...)
	r.does(0, restore("--node-labels=role=events", "--allow-excluded-replicas", "--data-dir", t.TempDir())...)
	r.says(`(?s)2 placement rules.*"/t/" depends on node labels.*"/u/" cannot be met`, 0, restore("--node-labels=role=main")...)
	d = startDev(t, "--nodes=1", "--data-dir", dir)
	defer d.Stop(t)
	r.cli = d.Client(t)
	r.says(`"/t/" .* role=events +no `, 0, "rule", "list")
	r.does(0, "rule", "remove", "/u/", "--yes")
	for began := time.Now(); !strings.Contains(r.does(0, "rule", "list"), " met"); time.Sleep(200 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			t.Fatal("the restored rule is not met")
		}
	}
	r.says(`/t0`, 0, "range", "list")
}
