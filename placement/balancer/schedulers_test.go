package balancer

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// quiet turns the balance off, so that a case shows one scheduler.
func quiet(c *Cluster) {
	c.Settings.Paused = map[string]bool{Replicas: true, Hot: true, Leaders: true, MergeRanges: true}
}

func TestSchedulers(t *testing.T) {
	for _, tc := range []struct {
		name, nodes, ranges string
		set                 func(c *Cluster)
		want                string
		refused             string // must be one of the refusals
	}{
		{"all is well", "a b c", "a* b c", quiet, "", ""},

		{"a lost replica is replaced", "a b c:lost d", "a* b c", quiet, "10 add d", ""},
		{"a silent one is waited for", "a b c:silent d", "a* b c", quiet, "", ""},
		{"a removed one is replaced", "a b c:gone d", "a* b c", quiet, "10 add d", ""},
		{"an unknown one is replaced", "a b d", "a* b x", quiet, "10 add d", ""},
		{"the new one takes its place", "a b c:lost d", "a* b c d+", quiet, "10 promote d -c", ""},
		{"when it is caught up", "a b c:lost d", "a* b c d-", quiet, "", ""},
		{"a learner on a lost node is given up", "a b c d:lost", "a* b c d-", quiet, "10 remove -d", ""},
		{"or on an unknown one", "a b c d", "a* b c x-", quiet, "10 remove -x", ""},
		{"nobody else could have it", "a b c:lost", "a* b c", quiet, "", "keeping it in case the node returns"},
		{"one that was to leave and was stopped is lost", "a b c:leaving d", "a* b c", func(c *Cluster) {
			quiet(c)
			c.Nodes[2].Live, c.Nodes[2].Silent = false, LeftAfter
		}, "10 add d", ""},
		{"a removed node's replica goes in any case", "a b c:gone", "a* b c", quiet, "10 remove -c", ""},
		{"no quorum", "a b:lost c:lost d e f", "a* b c", quiet, "", "quorum lost"},
		{"most are silent", "a b c:lost d:lost e:lost", "a* b c", quiet, "", ""},
		{"the most endangered first", "a b c:lost d e f g", "a* b c d e | a* b c", func(c *Cluster) {
			quiet(c)
			c.Settings.Replicas = 5
		}, "11 add f; 10 add g", ""},
		{"nodes that were added but have not come do not look like a broken network", "a b c:lost d e:expected f:expected g:expected h:expected",
			"a* b c", quiet, "10 add d", ""},
		{"a full disk", "a b c:lost d:full", "a* b c", quiet, "", noSpace},
		{"a drained node", "a b c:lost d:draining", "a* b c", quiet, "", "no other node can accept a replica"},
		{"a busy node", "a b c:lost d:taking", "a* b c", quiet, "", "target nodes are at their snapshot limit"},
		{"a full node in the right zone is waited for", "a/1 b/2 c/3:lost d/3:taking e/1", "a* b c", quiet, "", "target nodes are at their snapshot limit"},

		{"two nodes have one replica", "a b", "a*", quiet, "", ""},
		{"three have three", "a b c", "a*", quiet, "10 add b", ""},
		{"both are added first", "a b c", "a* b+", quiet, "10 add c", ""},
		{"as two voters are worse than one", "a b c", "a* b+ c-", quiet, "", "waiting for a second new replica"},
		{"then they follow each other", "a b c", "a* b+ c+", quiet, "10 promote b", ""},
		{"at once", "a b c", "a* b c+", quiet, "10 promote c", ""},
		{"fewer are wanted", "a b c d", "a* b c", func(c *Cluster) { quiet(c); c.Settings.Replicas = 1 }, "10 remove -b", ""},
		{"down to one", "a b c d", "a d*", func(c *Cluster) { quiet(c); c.Settings.Replicas = 1 }, "10 remove -a", ""},
		{"the second copy stays", "a b", "a* b", quiet, "", ""},
		{"and is replaced", "a:leaving b c", "a b*", quiet, "10 add c", ""},

		{"a leader leaves a draining node", "a:draining b c", "a* b? c", quiet, "10 lead c", ""},
		{"replicas stay there", "a:draining b c d", "a b* c", quiet, "", ""},
		{"nobody could lead", "a:draining b c", "a* b? c?", quiet, "", "no other eligible voter"},
		{"all are drained", "a:draining b:draining c:draining", "a* b c?", quiet, "", "are on drained nodes"},

		{"a leader leaves first", "a:leaving b c d", "a* b c", quiet, "10 lead b", ""},
		{"then a replica comes", "a:leaving b c d", "a b* c", quiet, "10 add d", ""},
		{"and the old one goes", "a:leaving b c d", "a b* c d+", quiet, "10 promote d -a", ""},
		{"without a successor if nodes are few", "a:leaving b c", "a b* c", quiet, "10 remove -a", ""},
		{"nor does it wait for one that has not come yet", "a:leaving b c d:expected", "a b* c", quiet, "10 remove -a", ""},
		{"the only replica gets a second one", "a:leaving b", "a*", quiet, "10 add b", ""},
		{"that votes", "a:leaving b", "a* b+", quiet, "10 promote b", ""},
		{"and leads", "a:leaving b", "a* b", quiet, "10 lead b", ""},
		{"before the first one goes", "a:leaving b", "a b*", quiet, "10 remove -a", ""},
		{"the last node stays", "a:leaving", "a*", quiet, "", "no other node"},

		{"zones are used", "a/1 b/1 c/2 d/3", "a b c*", quiet, "10 add d", ""},
		{"and the double one goes", "a/1 b/1 c/2 d/3", "a* b c d+", quiet, "10 promote d -b", ""},
		{"zones that are full", "a/1 b/1 c/2 d/3:full", "a b c*", quiet, "", ""},

		{"a node came back before its successor was ready", "a b c d", "a* b c d+ | a* b d | b* c d | a b d* | b* a d", quiet, "10 promote d -b", ""},
	} {
		t.Run(strings.ReplaceAll(tc.name, " ", "-"), func(t *testing.T) {
			c := parseCluster(t, tc.nodes, tc.ranges)
			if tc.set != nil {
				tc.set(c)
			}
			plan := MakePlan(c)
			if got := script(plan); got != tc.want {
				t.Errorf("planned %q, want %q; refused:\n%s", got, tc.want, refusals(plan))
			}
			if !strings.Contains(refusals(plan), tc.refused) {
				t.Errorf("%q is not among the refusals:\n%s", tc.refused, refusals(plan))
			}
			for _, s := range plan.Steps {
				if err := check(c, s); err != nil {
					t.Errorf("%v: %v", s, err)
				}
			}
		})
	}
}

func TestPlacementGroupGrows(t *testing.T) {
	for _, tc := range []struct{ nodes, replicas, want string }{
		{"a b", "a*", ""},
		{"a b c", "a*", "1 add b"},
		{"a b c d", "a* b c", ""},
		{"a b c d e", "a* b c", "1 add d"},
		{"a b c d e", "a* b c d+", "1 add e"},
		{"a b c d e", "a* b c d+ e+", "1 promote d"},
		{"a b c d e f", "a* b c d e", ""},
		// Three voters of three survive more failures than three of five.
		{"a b c d:lost e:lost", "a* b c d e", "1 remove -d"},
		{"a b c d e:lost", "a* b c d e", ""},
		{"a b c d", "a* b c d", "1 remove -b"},
		{"a b c d e:restarting", "a* b c", ""}, // it leaves all the same
		{"a:draining b c", "a* b c", "1 lead b"},
	} {
		c := parseCluster(t, tc.nodes, tc.replicas)
		c.Ranges[0].Desc.ID, c.Ranges[0].Desc.Span = ids.PlacementRange, ids.Span{}
		c.Settings.Home = nodeID("b") // the balance would move the leader there
		if got := script(MakePlan(c)); got != tc.want {
			t.Errorf("nodes %q, replicas %q: planned %q, want %q\n%s", tc.nodes, tc.replicas, got, tc.want, refusals(MakePlan(c)))
		}
	}
}

func TestSplit(t *testing.T) {
	for _, tc := range []struct {
		name, want, refused string
		set                 func(r *Range)
	}{
		{"by size", `10 split "000000x"`, "", func(r *Range) { r.Bytes = 257 << 20 }},
		{"by load", `10 split "000000x"`, "", func(r *Range) { r.Writes, r.Reads = 6000, 5000 }},
		{"a hot key", "", "the load is on a single key", func(r *Range) { r.Writes, r.HotKey = 20000, true }},
		{"small and calm", "", "", func(r *Range) {}},
		{"an old proposal", "", "split key is stale", func(r *Range) { r.Bytes, r.SplitKey = 257<<20, r.Desc.Span.Start }},
		{"no proposal", "", "found no split key", func(r *Range) { r.Bytes, r.SplitKey = 2<<30, nil }},
		{"mostly history", "", "", func(r *Range) { r.Bytes, r.SplitKey = 1000<<20, nil }},
		{"busy", "", "", func(r *Range) { r.Bytes, r.Busy = 257<<20, "a merge" }},
	} {
		c := parseCluster(t, "a b c", "a* b c | a* b c")
		quiet(c)
		c.Ranges[0].SplitKey = ids.UserKey([]byte("000000x"))
		tc.set(&c.Ranges[0])
		plan := MakePlan(c)
		if got := script(plan); got != tc.want || !strings.Contains(refusals(plan), tc.refused) {
			t.Errorf("%s: planned %q, want %q; refused %q, want %q", tc.name, got, tc.want, refusals(plan), tc.refused)
		}
	}
}

func TestMerge(t *testing.T) {
	for _, tc := range []struct {
		name, ranges, want string
		set                func(c *Cluster)
	}{
		{"neighbours", "a* b c | b a c*", "10 merge 11", nil},
		{"three in a row", "a* b c | b a c* | a* b c", "10 merge 11", nil},
		{"the right one joins the left one", "a* b c | b* c d", "11 add a", nil},
		{"in the place of the one that is elsewhere", "a* b c | b* c d a+", "11 promote a -d", nil},
		{"whose leader hands over", "a* b c | b c d* a+", "11 lead b", nil},
		{"too large", "a* b c | a* b c", "", func(c *Cluster) { c.Ranges[0].Bytes = 64 << 20 }},
		{"too large together", "a* b c | a* b c", "", func(c *Cluster) {
			// The merged range would be split again.
			c.Settings.MergeBytes, c.Ranges[0].Bytes, c.Ranges[1].Bytes = 800<<20, 160<<20, 160<<20
		}},
		{"too busy", "a* b c | a* b c", "", func(c *Cluster) { c.Ranges[0].Reads = 4000 }},
		{"just split", "a* b c | a* b c", "", func(c *Cluster) { c.Ranges[1].SplitAt = c.Now - time.Minute }},
		{"cut by an operator", "a* b c | a* b c", "", func(c *Cluster) { c.Ranges[1].Kept = true }},
		{"an operator's cut stays on the right", "a* b c | a* b c", "10 merge 11", func(c *Cluster) { c.Ranges[0].Kept = true }},
		{"system and user space", "a* b c | a* b c", "", func(c *Cluster) {
			c.Ranges[0].Desc.Span = ids.SystemSpan
			c.Ranges[1].Desc.Span = ids.UserSpace
		}},
		{"an unreachable voter", "a* b e | a* b e", "", func(c *Cluster) { c.Nodes[4].Live, c.Nodes[4].Silent = false, time.Second }},
	} {
		c := parseCluster(t, "a b c d e", tc.ranges)
		c.Settings.Paused = map[string]bool{Replicas: true, Hot: true, Leaders: true}
		for i := range c.Ranges {
			c.Ranges[i].Bytes = 1 << 20
		}
		if tc.set != nil {
			tc.set(c)
		}
		plan := MakePlan(c)
		if got := script(plan); got != tc.want {
			t.Errorf("%s: planned %q, want %q\n%s", tc.name, got, tc.want, refusals(plan))
		}
	}
}

// TestMergeOfTwoNodes: each of two nodes has the only replica of a range. For a merge one of them would have
// to move. On the way it would have two voters, of which neither may fail. If a range of two nodes already
// has two voters, it keeps them.
func TestMergeOfTwoNodes(t *testing.T) {
	c := parseCluster(t, "a b", "a* | b*")
	for i := range c.Ranges {
		c.Ranges[i].Bytes = 1 << 20
	}
	for range 10 {
		plan := MakePlan(c)
		for _, s := range plan.Steps {
			c.Ranges[s.Range-10].applyStep(s)
		}
	}
	for i := range c.Ranges {
		if d := c.Ranges[i].Desc; d.Voters() != 1 {
			t.Errorf("%v has %d voters in the end: %q", d, d.Voters(), Explain(c, d.ID))
		}
	}
}

// TestForecastGoesOn: steps that are under way at the time of a forecast count as done in it.
func TestForecastGoesOn(t *testing.T) {
	c := parseCluster(t, "a b c:gone d", "a* b c")
	c.Ranges[0].Busy, c.Ranges[0].Doing = "add-learner", &Step{Kind: AddLearner, Range: 10, Generation: 7, Node: nodeID("d")}
	after, _ := Forecast(c)
	if m := Tolerance(after); m.Nodes != 1 {
		t.Errorf("when all is done, %v: %v", m, after.Ranges[0].Desc.Replicas)
	}
}

func TestLeaders(t *testing.T) {
	for _, tc := range []struct {
		name, ranges, want string
		home               string
		policy             LeaderPolicy
	}{
		{"gathered", "a* b c | a b* c | a b c*", "10 lead b; 12 lead b", "b", LeadersGathered},
		{"gathered, but behind", "a* b? c", "", "b", LeadersGathered},
		{"spread", "a* b c | a* b c | a* b c", "10 lead b; 11 lead c", "b", LeadersSpread},
		{"spread already", "a* b c | a b* c | a b* c | a* b c | a b c*", "", "b", LeadersSpread},
	} {
		c := parseCluster(t, "a b c", tc.ranges)
		c.Settings.LeaderPolicy, c.Settings.Home = tc.policy, nodeID(tc.home)
		plan := MakePlan(c)
		if got := script(plan); got != tc.want {
			t.Errorf("%s: planned %q, want %q\n%s", tc.name, got, tc.want, refusals(plan))
		}
	}
}

// TestOrder: ranges in another order give the same plan, and their order is not changed.
func TestOrder(t *testing.T) {
	c := parseCluster(t, "a/1 b/2 c/3:lost d/3 e/1:leaving", "a* b c | a* b d | e* b d | a b* d | a b d*")
	want := script(MakePlan(c))
	slices.Reverse(c.Ranges)
	before := Cluster{Now: c.Now, Nodes: slices.Clone(c.Nodes), Ranges: slices.Clone(c.Ranges), Settings: c.Settings}
	if got := script(MakePlan(c)); got != want || want == "" {
		t.Errorf("backwards the plan is %q, not %q", got, want)
	}
	if !reflect.DeepEqual(&before, c) {
		t.Error("the plan changed the cluster")
	}
}
