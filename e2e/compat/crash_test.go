package compat

import (
	"encoding/json"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

// startWithoutFirst starts all nodes but n0. In every archive, it has no range alone, and leads most of them.
func (c *cluster) startWithoutFirst() {
	c.asked = c.Nodes[1:]
	for _, n := range c.asked {
		must(c.t, n.Start())
	}
	for _, n := range c.asked {
		must(c.t, n.WaitReady(c.ctx))
	}
}

// checkFirstJoins starts n0 after startWithoutFirst. It has to serve the same keys as the others, from equal replicas.
func (c *cluster) checkFirstJoins() {
	want := c.run(*etcdctl, "get", "", "--from-key", "-w", "json")
	must(c.t, c.Nodes[0].Start())
	must(c.t, c.Nodes[0].WaitReady(c.ctx))

	c.asked = c.Nodes[:1]
	got := c.run(*etcdctl, "get", "", "--from-key", "-w", "json")
	if !reflect.DeepEqual(c.parse(got), c.parse(want)) {
		c.t.Errorf("the node that joined later serves other keys:\n got %.2000s\nwant %.2000s", got, want)
	}
	c.asked = nil
	c.checkReplicas()
}

// checkInFlightTxns checks that each writer's keys are from one transaction: the last acknowledged one, or the next.
// It then deletes them, because now.json predates them.
func (c *cluster) checkInFlightTxns() {
	var writers []struct {
		Keys         []string
		Acknowledged int
	}
	must(c.t, json.Unmarshal(c.read("flights.json"), &writers))
	if len(writers) == 0 {
		c.t.Fatal("flights.json has no writers")
	}
	type version struct {
		value    string
		revision int64
	}
	stored := map[string]version{}
	for _, kv := range c.parse(c.run(*etcdctl, "get", "", "--from-key", "-w", "json")).Kvs {
		stored[string(kv.Key)] = version{string(kv.Value), kv.ModRevision}
	}
	prefixes := map[string]bool{}
	for _, w := range writers {
		first := stored[w.Keys[0]]
		count := strings.TrimRight(first.value, " ") // some writers pad their values, so that they are staged
		if count != strconv.Itoa(w.Acknowledged) && count != strconv.Itoa(w.Acknowledged+1) {
			c.t.Errorf("%s is %q, but %d was acknowledged last", w.Keys[0], count, w.Acknowledged)
		}
		for _, key := range w.Keys {
			if stored[key] != first {
				c.t.Errorf("a transaction is partly applied: %s is %+v, and %s is %+v", w.Keys[0], first, key, stored[key])
			}
			prefixes[path.Dir(key)+"/"] = true
		}
	}
	for prefix := range prefixes {
		c.run(*etcdctl, "del", "--prefix", prefix)
	}
}

// checkOldDiskIsRefused starts n1 on an earlier state than its peers. Only the marks that the release has stored show that.
func checkOldDiskIsRefused(t *testing.T, bin, release string) {
	c := newCluster(t, bin, filepath.Join("testdata", release, "clean.tar.xz"), releaseFlags[release])
	must(t, os.RemoveAll(filepath.Join(c.dir, "n1")))
	c.unpack(filepath.Join("testdata", release, "killed.tar.xz"), "n1")
	for _, n := range c.Nodes {
		must(t, n.Start())
	}
	old := c.Nodes[1]
	if err := old.WaitReady(c.ctx); err == nil || old.ExitCode() <= 0 || !strings.Contains(old.LogTail(100), "old copy") {
		t.Errorf("the node with the old disk is not refused: %v", err)
	}
	must(t, c.Nodes[0].WaitReady(c.ctx))
	must(t, c.Nodes[2].WaitReady(c.ctx))
}
