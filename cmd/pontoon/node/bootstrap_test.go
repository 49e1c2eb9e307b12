package node

import (
	"context"
	"fmt"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/bootstrap"
	"github.com/pontoon-kv/pontoon/proto/ids"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// cluster returns the configuration of node self in a cluster of n nodes.
func cluster(t *testing.T, n, self int, splits ...string) *Config {
	t.Helper()
	c := Default()
	c.DataDir = "data"
	for i := 1; i <= n; i++ {
		u := fmt.Sprintf("http://10.0.0.%d:2380", i)
		c.InitialCluster = append(c.InitialCluster, Member{Name: fmt.Sprintf("n%d", i), PeerURLs: []string{u}})
		if i == self {
			c.Name = fmt.Sprintf("n%d", i)
			p, _ := url.Parse(u)
			c.AdvertisePeerURLs = []url.URL{*p}
		}
	}
	for _, s := range splits {
		c.InitialSplits = append(c.InitialSplits, []byte(s))
	}
	if err := c.Validate(); err != nil {
		t.Fatal(err)
	}
	return &c
}

func mustBootstrap(t *testing.T, c *Config) *bootstrap.Plan {
	t.Helper()
	b, err := NewBootstrap(c)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestIDsAreEtcds uses the ids that a default etcd of one node prints. They appear in thousands of public
// logs.
func TestIDsAreEtcds(t *testing.T) {
	c := Default()
	c.DataDir = "data"
	c.SetInitialClusterFromSelf()
	b := mustBootstrap(t, &c)
	if b.Self != 0x8e9e05c52164694d || b.ClusterID != 0xcdf818194e3a8c32 {
		t.Errorf("member %v of cluster %x, want 8e9e05c52164694d of cdf818194e3a8c32", b.Self, b.ClusterID)
	}
}

func TestRangesTileTheKeys(t *testing.T) {
	b := mustBootstrap(t, cluster(t, 3, 2, "b", "m"))
	want := []string{
		"range 2 gen 1 [system:\"\",\"\")",
		"range 3 gen 1 [\"\",\"b\")",
		"range 4 gen 1 [\"b\",\"m\")",
		"range 5 gen 1 [\"m\",max)",
	}
	if b.Ranges[0].ID != ids.PlacementRange {
		t.Fatalf("first is %v", b.Ranges[0])
	}
	for i, d := range b.Ranges[1:] {
		if d.String() != want[i] {
			t.Errorf("got %s, want %s", d, want[i])
		}
	}
	placement, local := b.Local()
	if placement == nil || len(local) != 4 {
		t.Fatalf("node 2 of 3 has placement=%v and %d of 4 ranges", placement != nil, len(local))
	}
	for _, s := range local {
		if s.Replica != 2 || len(s.ConfState.GetVoters()) != 3 || s.HardState.GetCommit() < s.Applied.Index ||
			s.Truncated.Index != s.Last || s.Applied.Term != s.Truncated.Term {
			t.Errorf("bad initial state %+v", s)
		}
	}
}

// TestTwoNodesSurviveTheSecond: with --replicas=1, the node without replicas may fail.
func TestTwoNodesSurviveTheSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ms := machines(t, 2)
		ms[0].cfg.Replicas, ms[1].cfg.Replicas = 1, 1
		startAll(ms)
		ms[1].stop()
		time.Sleep(10 * time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if _, err := ms[0].n.KV().Put(ctx, &pb.PutRequest{Key: []byte("a")}); err != nil {
			t.Error(err)
		}
	})
}
