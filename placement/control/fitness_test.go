package control

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// fleet has the reports of nodes 1 to n. Node 1 is the sequencer's.
type fleet map[ids.NodeID]*nodeReport

// newFleet returns nodes whose round trips and syncs all take the same time.
func newFleet(n int, latency time.Duration) fleet {
	f := fleet{}
	for from := range n {
		r := &pontoonpb.NodeReport{Node: uint64(from + 1), SyncUs: latency.Microseconds(), UsedCpus: 0.1}
		for to := range n {
			if to != from {
				r.Links = append(r.Links, &pontoonpb.LinkReport{Node: uint64(to + 1), RoundTripUs: latency.Microseconds()})
			}
		}
		f[ids.NodeID(from+1)] = &nodeReport{report: r, heard: time.Minute}
	}
	return f
}

func (f fleet) link(from, to ids.NodeID) *pontoonpb.LinkReport {
	links := f[from].report.Links
	return links[slices.IndexFunc(links, func(l *pontoonpb.LinkReport) bool { return l.Node == uint64(to) })]
}

// delay slows down all links of some nodes, in both directions.
func (f fleet) delay(d time.Duration, nodes ...ids.NodeID) fleet {
	for _, n := range nodes {
		for other := range f {
			if other != n {
				f.link(n, other).RoundTripUs, f.link(other, n).RoundTripUs = d.Microseconds(), d.Microseconds()
			}
		}
	}
	return f
}

// saturate puts node 1 at its CPU limit. The others may use one CPU.
func (f fleet) saturate(limit, writes float64) {
	for _, n := range f {
		n.report.Cpus = 1
	}
	r := f[1].report
	r.Cpus, r.UsedCpus, r.Ranges = limit, limit, []*pontoonpb.RangeReport{{Writes: writes}}
}

func (f fleet) cut(from, to, via ids.NodeID) {
	l := f.link(from, to)
	l.RoundTripUs, l.BrokenMs, l.Via = 0, 9000, uint64(via)
}

func TestUnfitNodes(t *testing.T) {
	const ms = time.Millisecond
	for _, tc := range []struct {
		name    string
		nodes   int
		latency time.Duration
		change  func(f fleet)
		want    []ids.NodeID
	}{
		{"uniformly slow", 5, 400 * ms, func(fleet) {}, nil},
		{"one is slow", 5, ms, func(f fleet) { f.delay(100*ms, 2) }, []ids.NodeID{2}},
		{"one of three", 3, ms, func(f fleet) { f.delay(100*ms, 1) }, []ids.NodeID{1}},
		{"two of five", 5, ms, func(f fleet) { f.delay(100*ms, 2, 3) }, []ids.NodeID{2, 3}},
		{"three of a hundred", 100, ms, func(f fleet) { f.delay(100*ms, 1, 2, 100) }, []ids.NodeID{1, 2, 100}},
		{"a majority", 5, ms, func(f fleet) { f.delay(100*ms, 2, 3, 4) }, nil},
		{"one of two", 2, ms, func(f fleet) { f[2].report.SyncUs = 900_000 }, nil},
		{"within the margin", 5, ms, func(f fleet) { f.delay(40*ms, 2) }, nil},
		{"within the factor", 5, 40 * ms, func(f fleet) { f.delay(150*ms, 2) }, nil},
		{"one slow link", 3, ms, func(f fleet) { f.link(1, 2).RoundTripUs, f.link(2, 1).RoundTripUs = 5e5, 5e5 }, nil},
		{"slow disk", 3, ms, func(f fleet) { f[3].report.SyncUs, f[3].report.Disk = 100_000, &pontoonpb.DiskReport{Probing: true} }, []ids.NodeID{3}},
		{"busy", 5, ms, func(f fleet) { f.delay(100*ms, 1)[1].report.UsedCpus = 2 }, nil},
		{"saturated by its range", 5, ms, func(f fleet) { f.delay(600*ms, 1).saturate(1, 100) }, nil},
		{"saturated without requests", 5, ms, func(f fleet) { f.delay(600*ms, 1).saturate(1, 0) }, []ids.NodeID{1}},
		{"saturated at a lower limit", 5, ms, func(f fleet) { f.delay(600*ms, 1).saturate(0.1, 100) }, []ids.NodeID{1}},
		{"busy and slow", 5, ms, func(f fleet) { f.delay(400*ms, 1)[1].report.UsedCpus = 2 }, []ids.NodeID{1}},
		{"relayed link", 5, ms, func(f fleet) { f.cut(2, 3, 4) }, nil},
		{"relayed to the sequencer", 5, ms, func(f fleet) { f.cut(2, 1, 4); f.cut(1, 2, 4) }, []ids.NodeID{2}},
		{"no relay", 5, ms, func(f fleet) { f.cut(2, 3, 0) }, []ids.NodeID{3}},
		{"it was down", 5, ms, func(f fleet) { f.cut(2, 3, 0); f[3].steady = f[3].heard }, nil},
	} {
		f, verdict := newFleet(tc.nodes, tc.latency), fitness{}
		tc.change(f)
		verdict.judge(time.Minute, 1, f)
		if got := slices.Sorted(maps.Keys(verdict.unfit)); !slices.Equal(got, tc.want) {
			t.Errorf("%s: unfit %v, want %v", tc.name, verdict.unfit, tc.want)
		}
	}
}

func TestSlownessHysteresis(t *testing.T) {
	verdict, now := fitness{}, time.Hour
	for i, step := range []struct {
		latencyMs, seconds int
		slow               bool
	}{
		{1, 10, false},
		{100, 4, false}, {1, 1, false}, {100, 4, false}, // short stalls do not add up
		{100, 2, true},
		{40, 120, true}, // below the limit, but above half of it
		{1, 29, true}, {1, 2, false},
		{100, 6, true}, {1, 59, true}, {1, 2, false}, // a relapse doubles the time
		{1, 700, false}, {100, 6, true}, {1, 31, false},
	} {
		for range step.seconds {
			now += time.Second
			verdict.judge(now, 1, newFleet(5, time.Millisecond).delay(time.Duration(step.latencyMs)*time.Millisecond, 2))
		}
		if got := verdict.slow(2); (got != "") != step.slow {
			t.Fatalf("step %d, %+v: slow is %q", i, step, got)
		}
	}
}

// TestRemoteNodeIsNotSlow: the distance of a node in another region is no problem, but a slowdown on top of it is.
func TestRemoteNodeIsNotSlow(t *testing.T) {
	const ms = time.Millisecond
	var nodes []catalog.Node
	for i, region := range []string{"east", "east", "east", "east", "west"} {
		nodes = append(nodes, catalog.Node{ID: ids.NodeID(i + 1), Labels: map[string]string{regionLabel: region}})
	}
	verdict, now := fitness{remote: remoteNodes(nodes)}, time.Hour
	if want := map[ids.NodeID]bool{5: true}; !maps.Equal(verdict.remote, want) {
		t.Fatalf("remote nodes: %v, want %v", verdict.remote, want)
	}
	for _, step := range []struct {
		latency time.Duration
		slow    bool
	}{{80 * ms, false}, {120 * ms, false}, {400 * ms, true}, {80 * ms, false}} {
		for range 40 {
			now += time.Second
			verdict.judge(now, 1, newFleet(5, ms).delay(step.latency, 5))
		}
		if got := verdict.slow(5); (got != "") != step.slow {
			t.Errorf("at %v: slow is %q", step.latency, got)
		}
	}
}

func TestUnreachableLeaders(t *testing.T) {
	f, st := newFleet(5, time.Millisecond), &reports{}
	f.cut(2, 3, 0)
	f.cut(2, 4, 0) // it leads nothing
	f.cut(2, 5, 1)
	st.led = map[ids.NodeID]map[ids.RangeID]*rangeReport{3: {3: {leader: 3}}, 5: {4: {leader: 5}}}
	st.fitness.judge(time.Minute, 1, f)
	if got := fmt.Sprint(st.unreachableLeaders(f[2].report)); got != "[3]" {
		t.Errorf("unreachable leaders: %s", got)
	}
	if got := st.unreachableLeaders(newFleet(5, time.Millisecond)[2].report); got != nil {
		t.Errorf("after the links have healed: %v", got)
	}
}

// TestShortNodeIsUnfit: a node stops leading well below freeMin, and resumes only at freeMin.
func TestShortNodeIsUnfit(t *testing.T) {
	var f fitness
	nodes := newFleet(4, time.Millisecond)
	for _, step := range []struct {
		free []uint64 // percent
		want []ids.NodeID
	}{
		{[]uint64{8, 50, 50, 50}, nil},
		{[]uint64{7, 50, 50, 50}, []ids.NodeID{1}},
		{[]uint64{9, 50, 50, 50}, []ids.NodeID{1}},
		{[]uint64{9, 7, 50, 50}, nil}, // half of the nodes
		{[]uint64{11, 7, 50, 50}, []ids.NodeID{2}},
	} {
		for i, free := range step.free {
			r := nodes[ids.NodeID(i+1)].report
			r.CapacityBytes, r.FreeBytes = 100, free
		}
		f.judge(time.Minute, 1, nodes)
		f.judgeSpace(0.1, nodes)
		if got := slices.Sorted(maps.Keys(f.unfit)); !slices.Equal(got, step.want) {
			t.Errorf("with %v%% free, %v are unfit, want %v", step.free, got, step.want)
		}
	}
}

// TestLagIsKnownAtOnce: a delay is reported before it has lasted, and even if the node is too busy to count as slow.
func TestLagIsKnownAtOnce(t *testing.T) {
	var f fitness
	nodes := newFleet(5, time.Millisecond)
	f.judge(0, 1, nodes)
	nodes.delay(100*time.Millisecond, 1)[1].report.UsedCpus = 1
	for _, now := range []time.Duration{time.Second, time.Minute} {
		if f.judge(now, 1, nodes); f.lag(1) == "" || f.slow(1) != "" || f.lag(2) != "" {
			t.Errorf("after %v, the lags are %q and %q, and the slowness is %q", now, f.lag(1), f.lag(2), f.slow(1))
		}
	}
	if f.judge(2*time.Minute, 1, newFleet(5, time.Millisecond)); f.lag(1) != "" {
		t.Errorf("the lag %q outlasts the delay", f.lag(1))
	}
}

// TestStalledNodeIsFoundSlow: a node is judged for as long as it reports, even if the transport finds it down during a stall.
func TestStalledNodeIsFoundSlow(t *testing.T) {
	s := stepWorld(nil)
	s.cfg.Transport = deafTransport{}
	for id, r := range newFleet(4, time.Millisecond).delay(400*time.Millisecond, 2) {
		r.heard = s.cfg.Clock.Now()
		s.reports.nodes[id] = r
	}
	s.judgeNodes()
	var reply pontoonpb.PlanReply
	s.describeNodes(s.cluster(), &reply)
	if slow, healthy := reply.Nodes[1], reply.Nodes[2]; slow.Slow == "" || slow.ResponseUs < 400_000 || healthy.Slow != "" {
		t.Errorf("n2 is shown as %v, and n3 as %v", slow, healthy)
	}
}

type deafTransport struct{}

func (deafTransport) Alive(ids.NodeID) bool { return false }
