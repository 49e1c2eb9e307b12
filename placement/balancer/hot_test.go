package balancer

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/testing/longtest"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// workPerCPU is the work that one CPU of a metered farm can do.
const workPerCPU = 10_000

// metered is a farm whose nodes report their CPU usage, and whose planner remembers trends.
type metered struct {
	*farm
	// other is the CPUs that nodes spend on other work.
	other map[ids.NodeID]float64
}

// newMetered returns nodes with one CPU each, in copysets of three that have 30 ranges each. Leaders are spread.
func newMetered(t *testing.T, nodes int) *metered {
	m := &metered{farm: newFarm(t, 1, zonesOf("-", nodes), 10*nodes, 3), other: map[ids.NodeID]float64{}}
	for i := range m.Ranges {
		first, leader := i/30*3, i/10
		m.put(i, []int{leader, first + (leader+1)%3, first + (leader+2)%3})
		m.Ranges[i].Bytes = 100 << 20
	}
	for n := range m.Nodes {
		m.Nodes[n].CPUs = 1
	}
	m.spreadLeaders()
	m.HotSince = map[ids.NodeID]time.Duration{}
	return m
}

// demand returns the utilization that each node would need.
func (f *farm) demand(other map[ids.NodeID]float64) []float64 {
	demand := make([]float64, len(f.Nodes))
	for i := range f.Ranges {
		r := &f.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			if rep.Node == r.Leader {
				demand[rep.Node-1] += r.Writes + r.Reads
			} else if !rep.Learner {
				demand[rep.Node-1] += r.Writes / 3
			}
		}
	}
	for n := range demand {
		demand[n] = (demand[n]/workPerCPU + other[f.Nodes[n].ID]) / max(f.Nodes[n].CPUs, float64(b2i(f.Nodes[n].CPUs == 0)))
	}
	return demand
}

func (m *metered) busiest() float64 { return slices.Max(m.demand(m.other)) }

// run plans at an interval, and calls each before every plan with the time that has passed.
func (m *metered) run(d, interval time.Duration, each func(at time.Duration)) {
	m.Helper()
	for at := time.Duration(0); at < d; at += interval {
		if each != nil {
			each(at)
		}
		for n, demand := range m.demand(m.other) {
			m.Nodes[n].UsedCPUs = min(demand, 1) * m.Nodes[n].CPUs
		}
		m.Now += interval
		plan := m.planner.Plan(&m.Cluster)
		m.Moves, m.HotSince, m.Trends = plan.Moves, map[ids.NodeID]time.Duration{}, plan.Trends
		maps.Copy(m.HotSince, plan.HotSince)
		m.execute(plan.Steps)
	}
}

// load sets the rates of the ranges from first up to end.
func (m *metered) load(first, end int, writes, reads float64) {
	for i := first; i < end; i++ {
		m.Ranges[i].Writes, m.Ranges[i].Reads = writes, reads
	}
}

// elect replaces the placement leader by one that knows only the stored limits.
func (m *metered) elect() {
	m.planner, m.Moves, m.HotSince = Planner{}, nil, map[ids.NodeID]time.Duration{}
	m.Trends = trend.Resume(trend.ParseLimits(m.Trends.Limits.Encode()))
}

func (m *metered) expect(what string, copies, transfers bool) {
	m.Helper()
	if m.copies+m.joins > 0 != copies || m.transfers > 0 != transfers {
		m.Errorf("%s: %d copies and %d transfers, expected any: %v and %v", what, m.copies+m.joins, m.transfers, copies, transfers)
	}
	m.copies, m.joins, m.transfers = 0, 0, 0
}

func TestOnlyBusyNodesAreRelieved(t *testing.T) {
	for _, tc := range []struct {
		name              string
		writes, reads     float64 // of six ranges that the first node leads
		copies, transfers bool
	}{
		{"uneven but light", 300, 400, false, false},
		{"transfers are enough", 0, 2000, false, true},
		{"its copyset is saturated", 2500, 0, true, true},
	} {
		m := newMetered(t, 9)
		m.load(0, 6, tc.writes, tc.reads)
		m.run(5*time.Minute, time.Second, nil)
		m.expect(tc.name, tc.copies, tc.transfers)
		m.atMost(tc.name+": utilization", m.busiest(), hotFrom)
	}
}

// TestTransfersGoBeforeCopies: also if there are so many that they take longer than a hot node has to wait.
func TestTransfersGoBeforeCopies(t *testing.T) {
	m := newMetered(t, 9)
	m.Settings.StepsMax = 1
	m.load(0, 10, 0, 1500)
	m.run(10*time.Minute, 15*time.Second, nil)
	m.expect("one transfer per plan", false, true)
}

func TestBriefLoadMovesNoReplica(t *testing.T) {
	for lasts, copies := range map[time.Duration]bool{10 * time.Second: false, 40 * time.Second: true} {
		m := newMetered(t, 9)
		m.Settings.Paused[Leaders] = true
		m.run(10*time.Minute, time.Second, func(at time.Duration) { m.load(0, 6, 2500*float64(b2i(at%(2*time.Minute) < lasts)), 0) })
		m.expect(lasts.String(), copies, copies)
	}
}

func TestNoisyRatesMoveNothing(t *testing.T) {
	m, random := newMetered(t, 9), rand.New(rand.NewPCG(1, 1))
	m.run(10*time.Minute, time.Second, func(time.Duration) {
		for i := range m.Ranges {
			m.load(i, i+1, 225+450*random.Float64(), 0) // about 75% on every node
		}
	})
	if m.copies > 0 {
		t.Errorf("%d copies", m.copies)
	}
}

// TestHotKeyEvictsNoNeighbors: the range would saturate any node, and the other ranges of its nodes have no load to give.
func TestHotKeyEvictsNoNeighbors(t *testing.T) {
	m := newMetered(t, 9)
	m.load(0, 90, 0, 20)
	m.load(0, 1, 0, 9000)
	m.Ranges[0].Scattered = true
	m.load(40, 41, 0, 3000) // so that the first one is not dominant
	m.run(30*time.Minute, 2*time.Second, nil)
	if m.copies+m.joins > 0 || m.Ranges[0].Leader != 1 || len(m.Trends.Limits) > 0 {
		t.Errorf("%d copies, leader %v, limits %v", m.copies+m.joins, m.Ranges[0].Leader, m.Trends.Limits)
	}
}

func TestReliefKeepsRules(t *testing.T) {
	m := newMetered(t, 9)
	for n := range m.Nodes {
		m.Nodes[n].Labels = map[string]string{"tier": "abc"[n/3 : n/3+1], "fast": "no"}
	}
	m.Nodes[0].Labels["fast"], m.Nodes[1].Labels["fast"] = "yes", "yes"
	m.Ranges[0].Desc.Span.Start = ids.UserKey([]byte("00000"))
	m.Ranges[9].Desc.Span.End, m.Ranges[10].Desc.Span.Start = ids.UserKey([]byte("00001")), ids.UserKey([]byte("00001"))
	m.Settings.Rules = rule.NewSet(&rule.Rule{Prefix: "00000", Require: []string{"tier=a"}, Leaders: []string{"fast=yes"}})
	m.load(0, 10, 1500, 0)
	m.run(10*time.Minute, 2*time.Second, func(at time.Duration) {
		for i := range 10 {
			r := &m.Ranges[i]
			if r.Leader > 2 || slices.ContainsFunc(r.Desc.Replicas, func(rep ids.ReplicaDesc) bool { return rep.Node > 3 }) {
				t.Fatalf("after %v, range %d is on %v, led by %v", at, i, r.Desc.Replicas, r.Leader)
			}
		}
	})
	if !slices.ContainsFunc(m.Ranges[:10], func(r Range) bool { return r.Leader == 2 }) {
		t.Error("the other preferred node leads none of the ranges")
	}
}

// TestOtherWorkShedsLeaders: a lull does not bring them back.
func TestOtherWorkShedsLeaders(t *testing.T) {
	m := newMetered(t, 9)
	m.load(0, 90, 0, 250)
	m.other[5] = 0.6
	m.run(10*time.Minute, 2*time.Second, nil)
	m.atMost("utilization", m.busiest(), saturatedFrom)
	m.expect("under load", false, true)
	m.load(0, 90, 0, 0)
	m.other[5] = 0
	m.run(30*time.Minute, 10*time.Second, nil)
	m.expect("in a lull", false, false)
	m.run(time.Hour, 10*time.Second, nil)
	m.expect("after an hour", false, true)
}

// TestSaturatedClusterBalancesWork: if every node reports that it is saturated, their work still tells them apart.
func TestSaturatedClusterBalancesWork(t *testing.T) {
	m := newMetered(t, 3)
	m.other[1], m.other[2], m.other[3] = 0.9, 0.9, 0.9
	m.run(10*time.Minute, 10*time.Second, nil)
	m.load(0, 3, 0, 3000)
	m.run(time.Minute, time.Second, nil)
	if a, b, c := m.Ranges[0].Leader, m.Ranges[1].Leader, m.Ranges[2].Leader; a == b || b == c || a == c {
		t.Errorf("the busy ranges are led by %v, %v and %v", a, b, c)
	}
}

func TestWaitsCountAsUtilization(t *testing.T) {
	for others, transfers := range map[time.Duration]bool{queueFrom / 10: true, 2 * queueFrom: false} {
		m := newMetered(t, 3)
		for n := range m.Nodes {
			m.Nodes[n].CPUs, m.Nodes[n].QueueWait = 64, others
		}
		m.Nodes[0].QueueWait = 3 * queueFrom
		m.load(0, 6, 0, 10_000)
		m.run(time.Minute, time.Second, nil)
		m.expect(others.String(), false, transfers)
	}
}

// TestBusyClustersComeToRest draws constant loads of up to 1.5 times what the nodes can serve. Transfers, exchanges and
// limits must not make work for each other.
//
//longtest:long
//longtest:search
func TestBusyClustersComeToRest(t *testing.T) {
	for range randomRuns() {
		seed := cmp.Or(*seedFlag, longtest.NextSeed(t))
		random := rand.New(rand.NewPCG(seed, 3))
		m := newMetered(t, 3*(1+random.IntN(3)))
		cpus, busy := 0.0, 1+random.IntN(len(m.Ranges))
		for n := range m.Nodes {
			m.Nodes[n].CPUs = float64(1 + random.IntN(2))
			cpus += m.Nodes[n].CPUs
		}
		each := (0.3 + 1.2*random.Float64()) * cpus * workPerCPU / float64(busy)
		offered := make([]struct{ writes, reads float64 }, busy)
		for i := range offered {
			work, writes := each*(0.5+random.Float64()), random.Float64()
			offered[i].writes, offered[i].reads = work*writes*3/5, work*(1-writes)
		}
		// An overloaded node slows down either all clients, or only the ranges that it leads.
		slowsAll := random.IntN(2) == 0
		serve := func(time.Duration) {
			for i, o := range offered {
				m.load(i, i+1, o.writes, o.reads)
			}
			demand := m.demand(nil)
			for i, o := range offered {
				excess := max(demand[m.Ranges[i].Leader-1], slices.Max(demand)*float64(b2i(slowsAll)), 1)
				m.load(i, i+1, o.writes/excess, o.reads/excess)
			}
		}
		m.run(45*time.Minute, 10*time.Second, serve)
		m.copies, m.joins, m.transfers = 0, 0, 0
		m.run(10*time.Minute, 10*time.Second, serve)
		m.expect(fmt.Sprintf("-balancer.seed=%d, utilization %.2f", seed, m.demand(nil)), false, false)
	}
}

// smallNodes returns a cluster in which the last copyset has a quarter of the others' CPUs.
func smallNodes(t *testing.T) *metered {
	m := newMetered(t, 9)
	for n := range 6 {
		m.Nodes[n].CPUs = 4
	}
	return m
}

func TestSharesFollowCPUsOnlyForRelief(t *testing.T) {
	m := smallNodes(t)
	m.load(0, 90, 100, 100)
	m.run(time.Hour, 10*time.Second, nil)
	m.expect("under a light load", false, false)

	m.load(0, 90, 800, 0)
	m.run(15*time.Minute, 2*time.Second, nil)
	m.atMost("utilization", m.busiest(), hotFrom)
	m.atMost("copies per replica that has to move", float64(m.copies)/60, 2)
	if text := strings.Join(ExplainNode(&m.Cluster, 9), "\n"); !strings.Contains(text, "its share is limited") {
		t.Errorf("the node is explained as:\n%s", text)
	}

	m.load(0, 90, 0, 0)
	m.elect()
	m.copies = 0
	m.run(3*24*time.Hour, 10*time.Minute, nil)
	m.atMost("copies in a lull, under a new placement leader", float64(m.copies), 0)
	m.run(limitLasts, 10*time.Minute, nil)
	m.expectBalance(false)
}

func TestLimitEndsWithMoreCPUs(t *testing.T) {
	m := smallNodes(t)
	m.load(0, 90, 800, 0)
	m.run(15*time.Minute, 2*time.Second, nil)
	for n := range m.Nodes {
		m.Nodes[n].CPUs = 4
	}
	m.run(15*time.Minute, 2*time.Second, nil)
	m.expectBalance(false)
}

func TestWhatPreventsLimits(t *testing.T) {
	for name, change := range map[string]func(m *metered){
		"nothing":        func(*metered) {},
		"disk space":     func(m *metered) { m.Nodes[0].FreeBytes = m.Nodes[0].CapacityBytes / 5 },
		"hot is paused":  func(m *metered) { m.Settings.Paused[Hot] = true },
		"a node is down": func(m *metered) { m.Nodes[0].Live = false },
		"they are one zone": func(m *metered) {
			for n := range m.Nodes {
				m.Nodes[n].Labels = map[string]string{"zone": "abc"[n/3 : n/3+1]}
			}
			for i := range m.Ranges {
				m.put(i, []int{i / 30, 3 + i/30, 6 + i/30})
			}
		},
		"no node is idle": func(m *metered) { m.load(0, 60, 3200, 0) },
	} {
		m := smallNodes(t)
		m.load(0, 90, 800, 0)
		m.Settings.MoveAgainAfter = 100 * m.Now // no exchanges
		change(m)
		if m.run(5*time.Minute, 2*time.Second, nil); len(m.Trends.Limits) > 0 != (name == "nothing") {
			t.Errorf("%s: limits %v", name, m.Trends.Limits)
		}
	}
}

func TestHistoryMovesNothing(t *testing.T) {
	for compacted, copies := range map[bool]bool{true: false, false: true} {
		m := newMetered(t, 9)
		m.Settings.Paused[Leaders] = true
		m.run(2*time.Hour, 10*time.Second, func(at time.Duration) {
			if compacted {
				at %= 5 * time.Minute
			}
			for i := range 30 { // it starts with the most history
				m.Ranges[i].Bytes = 100<<20 + uint64(min(at+5*time.Minute*time.Duration(b2i(m.Trends == nil)), 5*time.Minute).Seconds())<<19
			}
		})
		m.expect("history", copies, copies)
	}
}

func TestLullMergesNothing(t *testing.T) {
	c := parseCluster(t, "a b c", "a* b c | a* b c")
	c.HotSince = map[ids.NodeID]time.Duration{}
	var p Planner
	for _, step := range []struct {
		after  time.Duration
		writes float64
		want   string
	}{{0, 5000, ""}, {10 * time.Second, 0, ""}, {59 * time.Minute, 0, ""}, {time.Minute, 0, "10 merge 11"}} {
		c.Now += step.after
		for i := range c.Ranges {
			c.Ranges[i].Bytes, c.Ranges[i].Writes = 1, step.writes
		}
		c.Settings.Paused = map[string]bool{Leaders: true}
		if got := script(p.Plan(c)); got != step.want {
			t.Fatalf("%v later: planned %q, expected %q", step.after, got, step.want)
		}
	}
}

// TestOptionalMovesWaitForRelief: but not forever, if the node cannot be relieved.
func TestOptionalMovesWaitForRelief(t *testing.T) {
	m := newMetered(t, 9)
	m.run(15*time.Minute, time.Minute, nil)
	m.other[9] = 0.9
	m.run(5*time.Minute, 10*time.Second, nil)
	for i := range 30 {
		m.Ranges[i].Bytes = 250 << 20
	}
	m.run(50*time.Minute, 10*time.Second, nil)
	m.atMost("copies while a node is hot", float64(m.copies), 0)
	if m.run(20*time.Minute, 10*time.Second, nil); m.copies == 0 {
		t.Error("bytes are never balanced")
	}
}

// TestReturnedNodeGetsItsReplicasBack: whenever a lost node returns, each replica is copied at most there and back.
func TestReturnedNodeGetsItsReplicasBack(t *testing.T) {
	for _, absence := range []time.Duration{time.Second, 3 * time.Second} {
		m := newMetered(t, 30)
		m.Settings.Paused[Leaders] = true
		m.run(time.Second, time.Second, nil)
		m.lose(4)
		m.run(absence, time.Second, nil)
		repairs := m.copies
		m.Nodes[4].Live, m.Nodes[4].Silent = true, 0
		m.run(5*time.Minute, time.Second, nil)
		if m.expectBalance(false); repairs == 0 || m.copies > 2*repairs {
			t.Errorf("absent for %v: %d copies, %d of them before it returned", absence, m.copies, repairs)
		}
	}
}

// TestSaturatedNodeTakesSmallGains: a transfer would leave its target nearly as busy as the source. That is worth it at once
// only if the source is saturated.
func TestSaturatedNodeTakesSmallGains(t *testing.T) {
	for reads, transfers := range map[float64]bool{2400: true, 2260: false} {
		m := newMetered(t, 9)
		m.load(0, 3, 0, reads)
		m.load(10, 11, 0, 4100)
		m.load(20, 21, 0, 4100)
		m.run(seconds(saturatedSeconds)/2, time.Second, nil)
		m.expect(fmt.Sprintf("three ranges with %.0f reads", reads), false, transfers)
		m.atMost("utilization", m.busiest(), saturatedFrom)
	}
}

// TestSaturatedNodeStaysHot: a node has shed leaders, and should be cool. If it is still saturated, its wait for relief
// continues.
func TestSaturatedNodeStaysHot(t *testing.T) {
	for usedCPUs, staysHot := range map[float64]bool{1: true, 0.68: false} {
		m := newMetered(t, 9)
		m.Settings.Paused[Leaders] = true
		m.load(0, 6, 0, 1500)
		m.run(10*time.Second, time.Second, nil)
		first := m.Nodes[0].ID
		since := m.HotSince[first]

		for i := range 3 { // as after transfers
			m.Ranges[i].Leader = m.Nodes[1+i%2].ID
		}
		m.Nodes[0].UsedCPUs = usedCPUs
		m.Now += time.Second
		got, hot := m.planner.Plan(&m.Cluster).HotSince[first]
		if hot != staysHot || hot && got != since {
			t.Errorf("with %v CPUs in use: hot=%v since %v, after being hot since %v", usedCPUs, hot, got, since)
		}
	}
}
