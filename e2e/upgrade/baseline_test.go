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

// placementGroup is the ID of the range whose leader enables features.
const placementGroup = 1

// TestUpgradeWithoutBaseline upgrades one node of a cluster that runs the latest release, but has never finalized the full
// restart that brought it there. The node has to wait until it is rolled back, or until that upgrade is finalized.
// The clients of the other nodes must notice nothing.
func TestUpgradeWithoutBaseline(t *testing.T) {
	for _, test := range []struct {
		created          string
		placementReplica bool // of the upgraded node; without one, it learns the features from its peers
	}{
		{created: checkout.Release4, placementReplica: true}, // the first release with pins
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

// candidate is the one node that is upgraded. A pin makes the others offer it the leadership of a range.
type candidate struct {
	*cluster
	node   *proc.Node
	others []*proc.Node
	pinned uint64 // the ID of that range
}

// chooseCandidate chooses a node that does not lead the placement group, because it would then enable the baseline itself.
func (c *cluster) chooseCandidate(placementReplica bool) *candidate {
	c.t.Helper()
	ranges := c.listRanges(c.Nodes)
	placement := ranges[placementGroup]
	for i, n := range c.Nodes {
		if n.Name == placement.Leader || placement.hasReplica(n) != placementReplica {
			continue
		}
		for id, r := range ranges {
			if id == placementGroup || r.Space != "user" || !r.hasReplica(n) {
				continue
			}
			others := slices.Concat(c.Nodes[:i], c.Nodes[i+1:])
			if _, err := c.command(c.last, others, "range", "transfer-leader", fmt.Sprint(id), "--to", n.Name, "--yes"); err != nil {
				c.t.Fatal(err)
			}
			return &candidate{cluster: c, node: n, others: others, pinned: id}
		}
	}
	c.t.Fatalf("no node is a candidate: %+v", ranges)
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

	const observed = 10 * time.Second // for several attempts to restore the pinned leader
	first := l.newest()
	for end := time.Now().Add(observed); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		for id, r := range c.listRanges(c.others) {
			if r.Leader == c.node.Name {
				c.t.Fatalf("%s leads range %d", c.node.Name, id)
			}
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

// awaitServing waits until the node is ready, serves a client, and leads the pinned range again.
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
	for c.listRanges(c.others)[c.pinned].Leader != c.node.Name {
		if ctx.Err() != nil {
			c.t.Fatalf("%s does not lead range %d, which is pinned to it", c.node.Name, c.pinned)
		}
		time.Sleep(200 * time.Millisecond)
	}
	c.well()
}

// listedRange is a range in the output of range list.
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

// listRanges returns all ranges by their IDs.
func (c *cluster) listRanges(nodes []*proc.Node) map[uint64]listedRange {
	c.t.Helper()
	out, err := c.command(c.last, nodes, "range", "list", "--over", "0", "-o", "json")
	if err != nil {
		c.t.Fatal(err)
	}
	var list struct{ Ranges []listedRange }
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		c.t.Fatalf("failed to parse the ranges: %v\n%s", err, out)
	}
	ranges := map[uint64]listedRange{}
	for _, r := range list.Ranges {
		ranges[r.ID] = r
	}
	return ranges
}
