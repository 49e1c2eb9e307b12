package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/e2e/internal/checkout"
	"github.com/pontoon-kv/pontoon/e2e/proc"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestUpgradeWithoutBaseline upgrades one node of a cluster that runs the latest release, but has never finalized the full
// restart that brought it there. The node has to wait until it is rolled back, or until that upgrade is finalized.
// The clients of the other nodes must notice nothing.
func TestUpgradeWithoutBaseline(t *testing.T) {
	for _, test := range []struct {
		created          string
		placementReplica bool // of the upgraded node; without one, it learns the features from its peers
	}{
		{created: checkout.Release3, placementReplica: true}, // the first release with --replicas
		{created: checkout.Release8, placementReplica: false},
	} {
		t.Run(test.created, func(t *testing.T) {
			c := startSplit(t, test.created, 4, func(c *cluster) string { return c.last }, prefixes, "--replicas", "3")
			c.stop(c.Nodes)
			c.last = build(t, checkout.Latest)
			c.launch(c.Nodes, c.last)
			c.awaitReady(c.Nodes)
			c.well()
			c.chooseCandidate(test.placementReplica).checkRemedies()
		})
	}
}

// candidate is the one node that is upgraded.
type candidate struct {
	*cluster
	node    *proc.Node
	others  []*proc.Node
	offered uint64 // a range with a replica on the node, which is asked to lead it
}

// chooseCandidate chooses a node that does not lead the placement group, because it would then enable the baseline itself.
func (c *cluster) chooseCandidate(placementReplica bool) *candidate {
	c.t.Helper()
	list := c.listRanges(c.Nodes)
	for i, n := range c.Nodes {
		if n.Name == list.PlacementGroup.Leader || list.PlacementGroup.hasReplica(n) != placementReplica {
			continue
		}
		for _, r := range list.Ranges {
			if r.Space == "user" && r.hasReplica(n) {
				return &candidate{cluster: c, node: n, others: slices.Concat(c.Nodes[:i], c.Nodes[i+1:]), offered: r.ID}
			}
		}
	}
	c.t.Fatalf("no node is a candidate: %+v", list)
	return nil
}

func (c *candidate) checkRemedies() {
	l, err := startLoad(endpoints(c.others))
	if err != nil {
		c.t.Fatal(err)
	}
	if *etcdctl != "" {
		l.writing.Go(func() { l.runEtcdctl(*etcdctl) })
	}
	c.startBank(l)
	defer c.finishLoad(l)
	c.awaitServing()

	c.checkUpgradeWaits(l)
	c.rollBack()

	c.checkUpgradeWaits(l)
	if _, err := c.command(c.last, c.others, "cluster", "finish-upgrade", "--yes"); err != nil {
		c.t.Fatal(err)
	}
	c.awaitServing()
	c.checkBaseline([]*proc.Node{c.node})
	c.rollBack()
	c.equal()
}

// checkUpgradeWaits upgrades the node. It has to name the remedy and to replicate, but must neither serve nor lead.
func (c *candidate) checkUpgradeWaits(l *load) {
	c.t.Helper()
	nodes := []*proc.Node{c.node}
	c.stop(nodes)
	logged := len(c.node.LogTail(math.MaxInt32))
	c.launch(nodes, c.now)
	c.awaitExplanation("the log", func() string { return c.node.LogTail(math.MaxInt32)[logged:] })
	c.awaitExplanation("/readyz", c.readiness)
	c.awaitExplanation("cluster status", func() string {
		out, _ := c.pontoonAt(nodes, "cluster", "status")
		return out
	})
	c.checkServesNoClient()

	first := l.newest()
	if err := c.offerLeadership(); err == nil || !strings.Contains(err.Error(), "is still led by") {
		c.t.Errorf("%s does not decline the leadership of range %d: %v", c.node.Name, c.offered, err)
	}
	list := c.listRanges(c.others)
	for _, r := range append(list.Ranges, list.PlacementGroup) {
		if r.Leader == c.node.Name {
			c.t.Errorf("%s leads range %d", c.node.Name, r.ID)
		}
	}
	if l.newest() == first {
		c.t.Errorf("the writers are stuck: %s", l.summary())
	}
	if _, err := c.command(c.last, c.others, "range", "check"); err != nil {
		c.t.Error(err)
	}
	if c.readiness() == "" {
		c.t.Fatalf("%s has become ready", c.node.Name)
	}
}

// offerLeadership returns nil once the node leads the offered range.
func (c *candidate) offerLeadership() error {
	_, err := c.command(c.last, c.others, "range", "transfer-leader", fmt.Sprint(c.offered), "--to", c.node.Name, "--pin", "0", "--yes")
	return err
}

// awaitExplanation waits until a text says why the node waits, and names the remedy.
func (c *candidate) awaitExplanation(source string, read func() string) {
	c.t.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		text := read()
		hasCause := strings.Contains(text, "the cluster has not finalized an earlier upgrade")
		if hasCause && strings.Contains(text, "pontoon cluster finish-upgrade") {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("%s lacks the cause or the remedy:\n%s", source, text)
		}
	}
}

// readiness returns why the node is not ready, or "" if it is.
func (c *candidate) readiness() string {
	client := &http.Client{Timeout: 10 * time.Second}
	resp, err := client.Get(c.node.Client + "/readyz")
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		return ""
	}
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return resp.Status + ": " + string(body)
}

func (c *candidate) checkServesNoClient() {
	c.t.Helper()
	cli := c.client([]*proc.Node{c.node})
	for name, op := range map[string]clientv3.Op{
		"put":              clientv3.OpPut("early", "1"),
		"get":              clientv3.OpGet("early"),
		"serializable get": clientv3.OpGet("early", clientv3.WithSerializable()),
	} {
		ctx, cancel := context.WithTimeout(c.ctx, time.Second)
		_, err := cli.Do(ctx, op)
		cancel()
		if err == nil {
			c.t.Errorf("%s has served a %s", c.node.Name, name)
		}
	}
}

func (c *candidate) rollBack() {
	c.t.Helper()
	nodes := []*proc.Node{c.node}
	c.stop(nodes)
	c.launch(nodes, c.last)
	c.awaitServing()
}

// awaitServing waits until the node is ready, and checks that it serves a client and accepts a leadership.
func (c *candidate) awaitServing() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	if err := c.node.WaitReady(ctx); err != nil {
		c.t.Fatal(err)
	}
	if _, err := c.client([]*proc.Node{c.node}).Put(ctx, "served", "1"); err != nil {
		c.t.Fatal(err)
	}
	c.well()
	if err := c.offerLeadership(); err != nil {
		c.t.Error(err)
	}
}

// rangeList is the output of range list.
type rangeList struct {
	PlacementGroup listedRange
	Ranges         []listedRange
}

type listedRange struct {
	ID       uint64
	Space    string
	Leader   string
	Replicas []listedReplica
}

type listedReplica struct{ Node string }

func (r listedRange) hasReplica(n *proc.Node) bool {
	return slices.Contains(r.Replicas, listedReplica{Node: n.Name})
}

func (c *cluster) listRanges(nodes []*proc.Node) (list rangeList) {
	c.t.Helper()
	out, err := c.command(c.last, nodes, "range", "list", "--over", "0", "-o", "json")
	if err != nil {
		c.t.Fatal(err)
	}
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		c.t.Fatalf("failed to parse the ranges: %v\n%s", err, out)
	}
	if list.PlacementGroup.Leader == "" {
		c.t.Fatalf("the placement group has no leader:\n%s", out)
	}
	return list
}
