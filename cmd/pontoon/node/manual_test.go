package node

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/placement"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// operated is a cluster with three replicas, and an operator who talks to its last node.
type operated struct {
	t   *testing.T
	ctx context.Context
	ms  []*machine
}

// operate starts a node in each of the zones, which are letters.
func operate(t *testing.T, zones string, configure func(*Config)) *operated {
	o := &operated{t, auth.AsNode(t.Context()), machines(t, len(zones))}
	for i, m := range o.ms {
		m.cfg.Replicas, m.cfg.Labels = 3, map[string]string{"zone": zones[i : i+1]}
		if configure != nil {
			configure(m.cfg)
		}
	}
	startAll(o.ms)
	time.Sleep(3 * time.Second)
	return o
}

func (o *operated) node() *Node                  { return o.ms[len(o.ms)-1].n }
func (o *operated) admin() pontoonpb.AdminServer { return o.node().Admin() }

func (o *operated) at(key string) *pontoonpb.RangeInfo {
	return checked(o.admin().RangeShow(o.ctx, &pontoonpb.RangeShowRequest{Key: []byte(key)})).Range
}

func (o *operated) jobs() []*pontoonpb.JobRecord {
	return checked(o.admin().Plan(o.ctx, &pontoonpb.PlanQuery{})).Jobs
}

func (o *operated) machine(id uint64) *machine {
	return o.ms[slices.IndexFunc(o.ms, func(m *machine) bool { return m.n != nil && uint64(m.n.ID()) == id })]
}

// nodesOf returns the sorted nodes of a key's replicas, and the other nodes.
func (o *operated) nodesOf(key string) (on, off []uint64) {
	for _, r := range o.at(key).Range.Replicas {
		on = append(on, r.Node)
	}
	for _, m := range o.ms {
		if m.n != nil && !slices.Contains(on, uint64(m.n.ID())) {
			off = append(off, uint64(m.n.ID()))
		}
	}
	slices.Sort(on)
	return on, off
}

func (o *operated) await(what string, within time.Duration, ok func() bool) {
	o.t.Helper()
	for end := time.Now().Add(within); !ok(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(end) {
			o.t.Fatalf("after %v, still waiting until %s; jobs: %v", within, what, o.jobs())
		}
	}
}

// hold fails if a condition is false at any time within a duration.
func (o *operated) hold(what string, d time.Duration, ok func() bool) {
	o.t.Helper()
	for began := time.Now(); time.Since(began) < d; time.Sleep(200 * time.Millisecond) {
		if !ok() {
			o.t.Fatalf("after %v, it is no longer true that %s", time.Since(began), what)
		}
	}
}

func (o *operated) awaitJob(resp *pontoonpb.RangeChangeResponse) {
	o.t.Helper()
	o.await("the job ends", time.Minute, func() bool {
		return !slices.ContainsFunc(o.jobs(), func(j *pontoonpb.JobRecord) bool { return j.Id == resp.Job })
	})
}

// setState accepts whatever the change costs.
func (o *operated) setState(node uint64, state pontoonpb.NodeState) {
	checked(o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: node, State: state, Force: true, BestEffort: true}))
}

func wantLines(t *testing.T, resp *pontoonpb.RangeChangeResponse, want string) {
	t.Helper()
	if got := strings.Join(resp.Lines, "\n"); !strings.Contains(got, want) {
		t.Errorf("got %q, want %q in it", got, want)
	}
}

// TestPinnedLeader: neither the planner nor the node undoes a transfer until its pin expires. A drain does, and the
// leadership returns after it.
func TestPinnedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", nil)
		home, id := uint64(o.node().Sequencer()), o.at("k").Range.Id
		on, _ := o.nodesOf("k")
		others := slices.DeleteFunc(on, func(n uint64) bool { return n == home })
		leads := func(n uint64) func() bool { return func() bool { return o.at("k").Leader == n } }
		var req *pontoonpb.RangeTransferRequest
		for _, to := range others { // the second node does not get the leadership from the sequencer's
			req = &pontoonpb.RangeTransferRequest{RangeId: id, To: to, PinSeconds: 60}
			wantLines(t, checked(o.admin().RangeTransfer(o.ctx, req)), "pinned for 60s")
			o.await("the leader has changed", 2*time.Second, leads(to))
			o.hold("the pinned node leads", 15*time.Second, leads(to))
		}
		if jobs := o.jobs(); len(jobs) != 1 {
			t.Errorf("the second pin has not replaced the first: %v", jobs)
		}
		o.setState(req.To, pontoonpb.NodeState_NODE_DRAINING)
		o.await("the drain moves the leader", 5*time.Second, leads(home))
		req.Preview = true
		wantLines(t, checked(o.admin().RangeTransfer(o.ctx, req)), "will be undone")
		o.setState(req.To, pontoonpb.NodeState_NODE_UP)
		o.await("the leadership returns", 15*time.Second, leads(req.To))
		o.await("the pin expires", time.Minute, func() bool { return len(o.jobs()) == 0 })
		o.await("the leader is colocated again", 15*time.Second, leads(home))
	})
}

// TestManualMove: a move is refused or announced as temporary if it cannot last. Otherwise it is pinned, also for the
// next placement leader, until a decommission overrides the pin.
func TestManualMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abca", func(c *Config) { c.InitialSplits = [][]byte{[]byte("k"), []byte("l")} })
		time.Sleep(10 * time.Second)
		on, off := o.nodesOf("k")
		zone := func(n uint64) string { return o.machine(n).cfg.Labels["zone"] }
		if zone(off[0]) != "a" {
			t.Fatalf("the range has no replica in zone %s", zone(off[0]))
		}
		req := &pontoonpb.RangeMoveRequest{RangeId: o.at("k").Range.Id, To: off[0], PinSeconds: 3600, Preview: true}
		for _, req.From = range on {
			want := map[bool]string{true: "pinned there for 60m", false: "will be undone"}[zone(req.From) == "a"]
			wantLines(t, checked(o.admin().RangeMove(o.ctx, req)), want)
		}
		req.From = on[slices.IndexFunc(on, func(n uint64) bool { return zone(n) == "a" })]

		checked(o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: req.To, Labels: map[string]string{"disk": "hdd"}}))
		r := &rule.Rule{Prefix: "k", Forbid: []string{"disk=hdd"}}
		noError(t, o.node().PutSetting(o.ctx, r.Setting(), r.Value()))
		for _, req.Preview = range []bool{true, false} {
			_, err := o.admin().RangeMove(o.ctx, req)
			wantError(t, err, "placement rule")
		}
		noError(t, o.node().PutSetting(o.ctx, r.Setting(), nil))

		o.awaitJob(checked(o.admin().RangeMove(o.ctx, req)))
		first := o.machine(uint64(o.node().Sequencer()))
		noError(t, first.n.MoveLeader(o.ctx, o.ms[(slices.Index(o.ms, first)+1)%3].n.ID()))
		there := func() bool { on, _ := o.nodesOf("k"); return slices.Contains(on, req.To) }
		o.hold("the replica is where it was moved", 15*time.Second, there)
		if jobs := o.jobs(); len(jobs) != 1 || jobs[0].Kind != "pin" {
			t.Errorf("jobs: %v, want a pin", jobs)
		}
		gone := o.machine(req.To)
		o.ms = append([]*machine{gone}, slices.DeleteFunc(slices.Clone(o.ms), func(m *machine) bool { return m == gone })...)
		o.setState(req.To, pontoonpb.NodeState_NODE_LEAVING)
		o.await("the decommission moves the replica", 30*time.Second, func() bool { return !there() })
	})
}

// TestPresplitAndMerge: the ranges of a prefix are spread evenly, stay split for the stated time, and can be merged
// by an operator although they are on different nodes.
func TestPresplitAndMerge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abcabc", nil)
		set := fmt.Sprintf(`{"replicas": 3, "mergeAfter": %d, "paused": {%q: true}}`, time.Second, balancer.Replicas)
		noError(t, o.node().PutSetting(o.ctx, setting.Balance, []byte(set)))
		checked(o.admin().RangeSplit(o.ctx, &pontoonpb.RangeSplitRequest{Key: []byte("p"), Temporary: true, KeepSeconds: 60}))
		keys := strings.Fields("p p1 p2 p3 p4 p5 p6 p7 q")
		for _, key := range keys[1:] {
			checked(o.admin().RangeSplit(o.ctx, &pontoonpb.RangeSplitRequest{Key: []byte(key), Temporary: true}))
		}
		o.awaitJob(checked(o.admin().RangeMove(o.ctx, &pontoonpb.RangeMoveRequest{ScatterPrefix: []byte("p")})))
		ranges := func() []*pontoonpb.RangeInfo {
			return checked(o.admin().RangeList(o.ctx, &pontoonpb.RangeListRequest{Key: []byte("p"), RangeEnd: []byte("q")})).Ranges
		}
		held := map[uint64]int{}
		for _, r := range ranges() {
			for _, rep := range r.Range.Replicas {
				held[rep.Node]++
			}
		}
		if counts := slices.Sorted(maps.Values(held)); len(ranges()) != 8 || len(counts) != 6 || counts[0] < 3 || counts[5] > 5 {
			t.Fatalf("%d ranges, and the nodes have %v of their replicas; want 8, and about 4 on each of 6", len(ranges()), counts)
		}

		i := slices.IndexFunc(keys[:7], func(key string) bool {
			left, _ := o.nodesOf(key)
			right, _ := o.nodesOf(keys[slices.Index(keys, key)+1])
			return !slices.Equal(left, right)
		})
		req := &pontoonpb.RangeMergeRequest{RangeId: o.at(keys[i]).Range.Id}
		for _, req.Preview = range []bool{true, false} {
			_, err := o.admin().RangeMerge(o.ctx, req)
			wantError(t, err, "not on the same nodes")
		}
		req.Align = true
		o.awaitJob(checked(o.admin().RangeMerge(o.ctx, req)))
		o.hold("only the operator has merged two ranges", 10*time.Second, func() bool { return len(ranges()) == 7 })
		o.await("the empty ranges are merged", 90*time.Second, func() bool { return len(ranges()) < 7 })
	})
}

// TestLabelsSurviveRestart: labels that were changed online last until the node's flag changes.
func TestLabelsSurviveRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := operate(t, "abc", nil)
		m, id := o.ms[0], o.ms[0].n.ID()
		changes := map[string]string{"zone": "x", "rack": "r1"}
		checked(o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: uint64(id), Labels: changes}))
		_, err := o.admin().NodeState(o.ctx, &pontoonpb.SetNodeState{Node: uint64(id), Labels: map[string]string{ids.LearnerLabel: "true"}})
		wantError(t, err, "reserved")
		for _, tc := range []struct{ flag, want map[string]string }{
			{m.cfg.Labels, changes}, {nil, changes}, {m.cfg.Labels, changes},
			{map[string]string{"zone": "d"}, map[string]string{"zone": "d"}},
		} {
			m.stop()
			m.cfg.Labels = tc.flag
			startAll(o.ms[:1])
			nodes := checked(m.n.client.StaleNodes(o.ctx))
			got := nodes[slices.IndexFunc(nodes, func(n placement.NodeInfo) bool { return n.ID == id })].Labels
			if !maps.Equal(got, tc.want) {
				t.Errorf("after a start with %v: got %v, want %v", tc.flag, got, tc.want)
			}
		}
	})
}

// TestDrainedNodeIsNotReady: load balancers leave a node alone between its drain and its restart.
func TestDrainedNodeIsNotReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := &operated{t, auth.AsNode(t.Context()), machines(t, 3)}
		m := o.ms[0]
		m.listenInMemory()
		startAll(o.ms)
		want := func(when, path string, code int) {
			t.Helper()
			time.Sleep(6 * time.Second)
			if got, body := m.probe(path); got != code {
				t.Errorf("%s: %s is %d, want %d: %s", when, path, got, code, body)
			}
		}
		for range 2 {
			o.setState(uint64(m.n.ID()), pontoonpb.NodeState_NODE_DRAINING)
			want("drained", "/readyz", http.StatusServiceUnavailable)
			want("drained", "/health", http.StatusOK)
			m.stop()
			m.listenInMemory()
			startAll(o.ms[:1])
			want("restarted", "/readyz", http.StatusOK)
			o.setState(uint64(m.n.ID()), pontoonpb.NodeState_NODE_UP)
			want("undrained", "/readyz", http.StatusOK)
		}
	})
}

// TestReplacementKeepsName: a node may join under the name of a dead one that has yet to be removed.
func TestReplacementKeepsName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 3, 4, 0)
		startAll(g.ms[:3])
		g.ms[2].stop()
		time.Sleep(15 * time.Second)
		g.ms[3].cfg.Name = g.ms[2].cfg.Name
		g.join(3)
	})
}

// TestConcurrentJoinsWithOneName: only one node gets a name, whichever members they ask. The default name is shared.
func TestConcurrentJoinsWithOneName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGrowing(t, 3, 3, 0)
		startAll(g.ms)
		for name, want := range map[string]int{"twin": 1, Default().Name: 3} {
			results, admitted := make(chan error), 0
			for i, m := range g.ms {
				go func() {
					urls := []string{fmt.Sprintf("http://%s-%d.invalid:2380", name, i)}
					_, err := m.n.Introduce(t.Context(), &pontoonpb.IntroduceRequest{Name: name, PeerUrls: urls, Add: true})
					results <- err
				}()
			}
			for range g.ms {
				if err := <-results; err == nil {
					admitted++
				} else {
					wantError(t, err, "already named")
				}
			}
			if admitted != want {
				t.Errorf("%d nodes named %s were admitted, want %d", admitted, name, want)
			}
		}
	})
}

// TestJoinMistakes: a node is told if its name is taken, or if its data is left over from an earlier cluster.
func TestJoinMistakes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := newGrowing(t, 1, 3, 0)
		startAll(old.ms[:1])
		old.join(1)
		twin := old.ms[2]
		twin.cfg.Name, twin.cfg.InitialCluster, twin.cfg.Join = old.ms[1].cfg.Name, nil, old.ms[1].cfg.Join
		twin.cfg.InitialClusterState = ClusterNew
		wantError(t, twin.startError(), "already named")

		m := old.ms[1]
		m.stop()
		old.ms[0].stop()
		fresh := newGrowing(t, 1, 2, 0) // with the same flags, and so the same cluster ID
		startAll(fresh.ms[:1])
		core, logs := observer.New(zap.ErrorLevel)
		m.cfg.Introduce, m.cfg.Logger = fresh.ms[1].cfg.Introduce, zap.New(core)
		m.start()
		time.Sleep(20 * time.Second)
		m.stop()
		if logs.FilterMessageSnippet("another cluster").Len() == 0 {
			t.Errorf("the node does not say that its data is of another cluster: %v", logs.All())
		}
	})
}
