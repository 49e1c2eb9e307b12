package upgrade

import (
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestRollingUpgradeKeepsCommands runs the previous release's commands through upgraded nodes, under a placement leader of
// each release, and after a rollback. The replicas of the catalog must agree on what the commands of both releases have changed.
func TestRollingUpgradeKeepsCommands(t *testing.T) {
	// Each of the five nodes has a replica of the catalog.
	c := startSplit(t, checkout.Latest, 5, func(c *cluster) string { return c.last }, []string{"m"}, "--replicas", "5")
	upgraded, old := c.Nodes[:3], c.Nodes[3:]
	location := filepath.Join(t.TempDir(), "backups")
	roll := func(bin string) {
		for i := range upgraded {
			c.restart(i, bin)
			c.well()
		}
	}
	c.well()
	roll(c.now)
	for round, leader := range []*proc.Node{upgraded[0], old[0]} {
		c.leadPlacement(leader)
		c.runOldCommands(upgraded, location, round)
	}

	c.leadPlacement(upgraded[0])
	c.must("balance", "pause", "decommission", "--yes")
	c.must("node", "decommission", "n2", "n3", "--force", "--no-wait", "--yes") // the log of 0.9.0 has no entry for several nodes
	c.must("balance", "settings", "stepsMax=901", "--yes")
	c.must("rule", "set", "/new/", "--replicas", "5", "--yes")
	c.must("quota", "set", "/new/", "--keys", "7")
	want := c.catalogOf(upgraded[0])
	for _, name := range []string{"n2", "n3"} {
		if state := want["node "+name]; state == want["node n1"] {
			t.Fatalf("the decommission has left %s in the state %s", name, state)
		}
	}
	for _, n := range old {
		if got := c.catalogOf(n); !maps.Equal(got, want) {
			t.Errorf("the catalog of %s differs from that of n1:\n%q\n%q", n.Name, got, want)
		}
	}
	c.must("node", "undrain", "n2", "--yes")
	c.must("node", "undrain", "n3", "--yes")
	c.must("balance", "resume", "--yes")

	roll(c.last)
	c.runOldCommands(c.Nodes, location, 2)
	want = c.catalogOf(c.Nodes[0])
	for _, n := range c.Nodes[1:] {
		if got := c.catalogOf(n); !maps.Equal(got, want) {
			t.Errorf("after the rollback, the catalog of %s differs from that of n1:\n%q\n%q", n.Name, got, want)
		}
	}
}

// runOldCommands makes each kind of change with the previous release's binary, and checks that this binary then shows it.
func (c *cluster) runOldCommands(through []*proc.Node, location string, round int) {
	c.t.Helper()
	prefix := fmt.Sprintf("/old%d/", round)
	number := fmt.Sprint(710 + round)
	if _, err := c.command(c.last, through, "backup", "create", location); err != nil { // it waits for the backup
		c.t.Fatal(err)
	}
	const paused = "balance resume merge --dry-run"
	for _, step := range []struct {
		change, show, text string
		shown              bool
	}{
		{"balance settings --yes stepsMax=" + number, "balance settings", number, true},
		{"balance pause hot --yes", paused, "hot", true},
		{"balance resume --yes", paused, "hot", false},
		{"quota set " + prefix + " --keys " + number, "quota list", number, true},
		{"rule set " + prefix + " --replicas 5 --yes", "rule list", prefix, true},
		{"rule remove " + prefix + " --yes", "rule list", prefix, false},
		{"backup schedule " + location + " --yes --every 7h", "backup schedule", "7h", true},
		{"backup schedule " + location + " --yes --off", "backup schedule", "7h", false},
		{"node drain n5 --yes", "node list", "drained", true},
		{"node undrain n5 --yes", "node list", "drained", false},
	} {
		if _, err := c.command(c.last, through, strings.Fields(step.change)...); err != nil {
			c.t.Fatal(err)
		}
		c.await(step.show+" follows "+step.change, func() (string, bool) {
			out, err := c.command(c.last, through, strings.Fields(step.show)...)
			return out, err == nil && strings.Contains(out, step.text) == step.shown
		})
	}
	c.well()
}

// leadPlacement makes a node the placement leader, which is the leader that etcd's API shows.
func (c *cluster) leadPlacement(n *proc.Node) {
	c.t.Helper()
	cli := c.dial([]string{n.Client})
	var members []*clientv3.Client
	for _, member := range c.Nodes {
		members = append(members, c.dial([]string{member.Client}))
	}
	c.await(n.Name+" takes over the placement group", func() (string, bool) {
		status, err := cli.Status(c.ctx, n.Client)
		if err != nil {
			return err.Error(), false
		}
		if status.Leader == status.Header.MemberId {
			return "", true
		}
		var refusals []error
		for _, member := range members { // only the leader accepts the call
			_, err := member.MoveLeader(c.ctx, status.Header.MemberId)
			refusals = append(refusals, err)
		}
		return fmt.Sprint(refusals), false
	})
}

// catalogOf returns the states of nodes, and the settings that commands change, from a node's replica of the catalog.
// Only the leader's replica responds, so the node takes over the group.
func (c *cluster) catalogOf(n *proc.Node) map[string]string {
	c.t.Helper()
	c.leadPlacement(n)
	admin := pontoonpb.NewAdminClient(c.dial([]string{n.Client}).ActiveConnection())

	records := map[string]string{}
	c.await(n.Name+" lists the nodes", func() (string, bool) {
		plan, err := admin.Plan(c.ctx, &pontoonpb.PlanQuery{})
		for _, standing := range plan.GetNodes() {
			records["node "+standing.GetNode().GetName()] = standing.GetNode().GetState().String()
		}
		return fmt.Sprint(err), len(records) == len(c.Nodes)
	})
	resp, err := admin.Settings(c.ctx, &pontoonpb.SettingsRequest{Linearizable: true})
	if err != nil {
		c.t.Fatal(err)
	}
	for _, s := range resp.Settings {
		if s.Name == "balance" || strings.HasPrefix(s.Name, "rule") || strings.HasPrefix(s.Name, "quota/") {
			records[s.Name] = string(s.Value)
		}
	}
	return records
}

// await repeats a check until it succeeds. The check also returns what it has seen, for the error message.
func (c *cluster) await(what string, check func() (seen string, ok bool)) {
	c.t.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(200 * time.Millisecond) {
		seen, ok := check()
		if ok {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("timed out waiting until %s:\n%s", what, seen)
		}
	}
}
