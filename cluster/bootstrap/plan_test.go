package bootstrap

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// cluster returns the flags of node self in a cluster of n nodes.
func cluster(n, self int, splits ...string) *Config {
	c := &Config{DataDir: "data", Token: "etcd-cluster", Logger: zap.NewNop(), Dialer: Dialer{NoAddresses: true}}
	c.Published = func(context.Context) ([]string, error) { return nil, nil }
	for i := 1; i <= n; i++ {
		m := Member{Name: fmt.Sprintf("n%d", i), PeerURLs: []string{fmt.Sprintf("http://10.0.0.%d:2380", i)}}
		c.InitialCluster = append(c.InitialCluster, m)
		if i == self {
			c.Name, c.ListedName, c.PeerURLs = m.Name, m.Name, m.PeerURLs
		}
	}
	for _, s := range splits {
		c.Splits = append(c.Splits, []byte(s))
	}
	return c
}

func plan(t *testing.T, c *Config) *Plan {
	t.Helper()
	p, err := NewPlan(c, nil)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestEveryNodeComputesTheSame(t *testing.T) {
	for _, n := range []int{1, 2, 3, 5, 7} {
		first := plan(t, cluster(n, 1, "b", "m", "x"))
		for self := 2; self <= n; self++ {
			c := cluster(n, self, "b", "m", "x")
			// The order in which the flag lists the nodes must not matter.
			for i, j := 0, len(c.InitialCluster)-1; i < j; i, j = i+1, j-1 {
				c.InitialCluster[i], c.InitialCluster[j] = c.InitialCluster[j], c.InitialCluster[i]
			}
			b := plan(t, c)
			if b.ClusterID != first.ClusterID || !reflect.DeepEqual(b.Ranges, first.Ranges) || !reflect.DeepEqual(b.Nodes, first.Nodes) {
				t.Errorf("%d nodes: node %d computed another cluster than node 1", n, self)
			}
			if b.Self == first.Self {
				t.Errorf("%d nodes: nodes 1 and %d have the same id", n, self)
			}
		}
	}
}

func TestClusterIDCoversTheConfiguration(t *testing.T) {
	base := plan(t, cluster(3, 1, "m")).ClusterID
	token := cluster(3, 1, "m")
	token.Token = "other"
	for what, c := range map[string]*Config{
		"token": token, "nodes": cluster(2, 1, "m"), "no split": cluster(3, 1), "another split": cluster(3, 1, "n"),
		"one more split": cluster(3, 1, "m", "n"),
	} {
		if id := plan(t, c).ClusterID; id == base {
			t.Errorf("%s: same cluster id %x", what, id)
		}
	}
}

func TestReplicasSpread(t *testing.T) {
	for _, n := range []int{4, 5, 7} {
		var splits []string
		for i := range 10*n - 1 {
			splits = append(splits, fmt.Sprintf("k%03d", i))
		}
		c := cluster(n, 1, splits...)
		c.Replicas = 3
		b := plan(t, c)
		replicas, first := map[ids.NodeID]int{}, map[ids.NodeID]int{}
		for _, d := range b.Ranges[2:] {
			if len(d.Replicas) != c.Replicas {
				t.Fatalf("%v has %d replicas", d, len(d.Replicas))
			}
			first[d.Replicas[0].Node]++
			for _, r := range d.Replicas {
				replicas[r.Node]++
			}
		}
		for _, node := range b.Nodes {
			if replicas[node.ID] != 30 || first[node.ID] != 10 {
				t.Errorf("%d nodes: %s has %d replicas and comes first in %d, want 30 and 10", n, node.Name, replicas[node.ID], first[node.ID])
			}
		}
	}
}

// TestReplicasAtBootstrap checks the table in docs/operate/rebalancing.md.
func TestReplicasAtBootstrap(t *testing.T) {
	for n, want := range map[int][2]int{1: {1, 1}, 2: {2, 2}, 3: {3, 3}, 4: {4, 4}, 5: {5, 5}, 6: {5, 5}} {
		b := plan(t, cluster(n, 1))
		if got := [2]int{len(b.Ranges[2].Replicas), len(b.Ranges[0].Replicas)}; got != want {
			t.Errorf("%d nodes: a range has %d replicas, and the placement group %d; want %v", n, got[0], got[1], want)
		}
	}
}

// TestLayouts: nodes connect only if they compute the same first state, and clients see etcd's cluster id
// whatever it is. Earlier releases connect with the plain cluster id.
func TestLayouts(t *testing.T) {
	for _, n := range []int{1, 2, 3, 4, 5, 7} {
		plain, seen := plan(t, cluster(n, 1)).ClusterID, map[uint64]int{}
		for factor := range ReplicasMax + 1 {
			c := cluster(n, 1)
			c.Replicas = factor
			id := newIdentity(c, plan(t, c))
			if other, ok := seen[id.WireID()]; ok || id.ClusterID != plain {
				t.Errorf("%d nodes: --replicas=%d has cluster id %x, or connects to --replicas=%d", n, factor, id.ClusterID, other)
			}
			seen[id.WireID()] = factor
		}
		if factor, ok := seen[plain]; ok != (n == 1 || n == 3) || factor != 0 {
			t.Errorf("%d nodes: earlier releases connect: %v, to --replicas=%d", n, ok, factor)
		}
	}
	c := cluster(5, 1)
	if b, err := NewPlan(c, &History{}); err != nil || len(b.Ranges[2].Replicas) != 3 || b.Layout != 0 {
		t.Errorf("the import of an earlier release: %+v, %v", b, err)
	}
	c.Replicas = ReplicasMax + 1
	if _, err := NewPlan(c, nil); err == nil || !strings.Contains(err.Error(), "--replicas") {
		t.Errorf("too many replicas: %v", err)
	}
}

// TestHistoryInClusterID: nodes with different histories must not take each other for members.
func TestHistoryInClusterID(t *testing.T) {
	c := cluster(3, 1)
	base := History{ID: []byte{1}, Revision: 10, Floor: 5, Cuts: [][]byte{[]byte("m")}}
	seen := map[uint64]string{plan(t, c).ClusterID: "no import"}
	for what, change := range map[string]func(h *History){
		"an import": func(*History) {}, "a file": func(h *History) { h.ID = []byte{2} },
		"a revision": func(h *History) { h.Revision++ },
		"a floor":    func(h *History) { h.Floor++ },
		"shares":     func(h *History) { h.Shares = []int{0, 1} },
		"cuts":       func(h *History) { h.Cuts = [][]byte{[]byte("n")} },
	} {
		h := base
		change(&h)
		b, err := NewPlan(c, &h)
		if err != nil {
			t.Fatal(err)
		}
		if other, ok := seen[b.ClusterID]; ok {
			t.Errorf("%s and %s make the same cluster id", what, other)
		}
		seen[b.ClusterID] = what
	}
}
