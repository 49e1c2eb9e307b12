package placement

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The placement leader finds the nodes that are alive but unfit to lead ranges, and the balancer moves their
// leaders away. A node is unfit if it is slow or short of disk space, or if a broken link keeps it from serving
// other nodes.
//
// Slowness is relative to the median node. So a cluster that is uniformly busy or distant has no slow node,
// and only a minority can be slow.
const (
	// A node is slow if its latency is slowFactor times the median node's, and slowMargin above it.
	slowFactor = 5
	slowMargin = 50 * time.Millisecond
	// A node that uses at least busyCPUs, and busyFactor times the CPUs of the median node, may be slow only
	// because it does most of the work, and so would its successor. It gets busyMargin instead.
	busyCPUs, busyFactor = 0.25, 1.5
	busyMargin           = 200 * time.Millisecond
	// A node outside the majority's region is far away by design. Its response time must also be remoteFactor
	// times its own best.
	regionLabel  = "region"
	remoteFactor = 2
	// slowAfter is how long a node must be slow before it loses its leaders.
	slowAfter = 5 * time.Second
	// recoverAfter is how long a slow node must stay below half of the limits before it may lead again. The
	// time doubles, up to recoverMax, if the node has recovered within recoverMax before.
	recoverAfter = 30 * time.Second
	recoverMax   = 10 * time.Minute
	// steadyFor is how long a node must have been sending reports before another node's failure to reach it counts as a
	// broken link. Otherwise the node was probably down, and the link is fine.
	steadyFor = 4 * time.Second
	// observersMax limits the nodes whose probes are used. Otherwise each evaluation would sort a sample for every pair
	// of nodes.
	observersMax = 31
)

// fitness records which live nodes should not lead ranges, and why.
type fitness struct {
	slowness map[ids.NodeID]*slowness               // nil before the first evaluation
	broken   map[ids.NodeID][]*pontoonpb.LinkReport // replaced by each evaluation, so overviews may keep it
	unfit    map[ids.NodeID]string                  // see balancer.Node.Unfit
	remote   map[ids.NodeID]bool                    // see remoteNodes
	short    map[ids.NodeID]string                  // nodes that are low on disk space, and how low
}

// slowness is the history of one node. Times are on the service's clock.
type slowness struct {
	why       string        // not empty while the node is slow
	changing  bool          // recent reports contradict why
	since     time.Duration // when changing became true
	hold      time.Duration // how long recovery takes; 0: it was never slow
	recovered time.Duration
	best      time.Duration // the lowest response time; 0: unknown
}

// judgeNodes reevaluates the fitness of all nodes from the newest reports.
func (s *Service) judgeNodes() {
	now := s.cfg.Clock.Now()
	s.mu.Lock()
	nodes, freeMin := s.mu.catalog.Nodes(), s.settings(s.mu.catalog).Effective().FreeMin
	s.mu.Unlock()
	st := &s.reports
	st.mu.Lock()
	defer st.mu.Unlock()
	live := map[ids.NodeID]*nodeReport{}
	for _, n := range nodes {
		if b := s.nodeLocked(now, n); b.Live && b.State != balancer.Gone && st.nodes[n.ID] != nil {
			live[n.ID] = st.nodes[n.ID]
		}
	}
	st.fitness.remote = remoteNodes(nodes)
	st.fitness.judge(now, s.cfg.Node, live)
	st.fitness.judgeSpace(freeMin, live)
}

// judgeSpace finds the nodes that are short of disk space. Such a node fails if its disk fills up completely, so it
// should not lead until freeMin is free again. If half of the nodes are short, there is no better place for leaders.
func (f *fitness) judgeSpace(freeMin float64, live map[ids.NodeID]*nodeReport) {
	short := map[ids.NodeID]string{}
	for id, r := range live {
		n := balancer.Node{CapacityBytes: r.report.GetCapacityBytes(), FreeBytes: r.report.GetFreeBytes(), Full: r.report.GetFull()}
		switch {
		case n.Full:
			short[id] = "is full"
		case n.ShortOfSpace(freeMin):
			short[id] = "is short of disk space"
		case f.short[id] != "" && float64(n.FreeBytes) < freeMin*float64(n.CapacityBytes):
			short[id] = "is still low on disk space"
		}
	}
	if f.short = short; 2*len(short) < len(live) {
		for id := range short {
			f.unfit[id] = cmp.Or(f.unfit[id], short[id])
		}
	}
}

// remoteNodes returns the nodes whose region label names a region with at most half of the nodes.
func remoteNodes(nodes []catalog.Node) map[ids.NodeID]bool {
	members, inRegion := 0, map[string]int{}
	for _, n := range nodes {
		if n.State != pontoonpb.NodeState_NODE_GONE {
			members++
			inRegion[n.Labels[regionLabel]]++
		}
	}
	remote := map[ids.NodeID]bool{}
	for _, n := range nodes {
		if region := n.Labels[regionLabel]; region != "" && inRegion[region] <= members/2 {
			remote[n.ID] = true
		}
	}
	return remote
}

func (f *fitness) judge(now time.Duration, sequencer ids.NodeID, live map[ids.NodeID]*nodeReport) {
	f.unfit, f.broken = map[ids.NodeID]string{}, map[ids.NodeID][]*pontoonpb.LinkReport{}
	f.judgeLinks(sequencer, live)
	f.judgeSpeed(now, live)
}

// judgeLinks finds the broken links between live nodes. Leaders belong on nodes with a direct link to the
// sequencer: every other such node then reaches them, through the sequencer's node at worst.
func (f *fitness) judgeLinks(sequencer ids.NodeID, live map[ids.NodeID]*nodeReport) {
	for from, r := range live {
		direct := true
		for _, l := range r.report.GetLinks() {
			if l.BrokenMs == 0 {
				continue
			}
			if to := live[ids.NodeID(l.Node)]; to != nil && (l.Via != 0 || r.heard-to.steady >= steadyFor) {
				f.broken[from] = append(f.broken[from], l)
				direct = direct && ids.NodeID(l.Node) != sequencer
			}
		}
		if !direct {
			f.unfit[from] = "has no direct link to the sequencer"
			continue
		}
		for _, l := range f.broken[from] {
			if to := ids.NodeID(l.Node); l.Via == 0 {
				f.unfit[to] = cmp.Or(f.unfit[to], "is unreachable for another node")
			}
		}
	}
	delete(f.unfit, sequencer)
}

// judgeSpeed finds the slow nodes.
func (f *fitness) judgeSpeed(now time.Duration, live map[ids.NodeID]*nodeReport) {
	after := slowAfter
	if f.slowness == nil {
		// This is a new placement leader's first evaluation. Its predecessor may have stepped down because it is slow,
		// and what it knew is lost, so do not wait for slowAfter.
		f.slowness, after = map[ids.NodeID]*slowness{}, 0
	}
	maps.DeleteFunc(f.slowness, func(n ids.NodeID, s *slowness) bool {
		return live[n] == nil && (s.why == "" || now-s.since > recoverMax)
	})
	slow := 0
	for n := range live {
		f.slowness[n] = cmp.Or(f.slowness[n], &slowness{})
		slow += b2i(f.slowness[n].why != "")
	}
	m := measure(live)
	f.discountDistance(m)
	for _, n := range slices.Sorted(maps.Keys(live)) {
		switch s := f.slowness[n]; {
		case s.why != "":
			if s.lasted(now, m.slow(n, 2) == "", s.hold) {
				s.why, s.recovered = "", now
			}
		case s.lasted(now, m.slow(n, 1) != "" && 2*(slow+1) < len(live), after):
			if now-s.recovered > recoverMax {
				s.hold = 0
			}
			s.why, s.hold = m.slow(n, 1), min(max(2*s.hold, recoverAfter), recoverMax)
			slow++
		}
		if f.slowness[n].why != "" {
			f.unfit[n] = "is slow"
		}
	}
}

// discountDistance drops the response times that a node's distance explains.
func (f *fitness) discountDistance(m *measures) {
	for n, took := range m.response.of {
		s := f.slowness[n]
		s.best = min(cmp.Or(s.best, took), took)
		if f.remote[n] && took < remoteFactor*s.best {
			delete(m.response.of, n)
		}
	}
}

// lasted reports whether a condition has held in all calls for the duration d. It then starts over.
func (s *slowness) lasted(now time.Duration, holds bool, d time.Duration) bool {
	if !holds || !s.changing {
		s.changing, s.since = holds, now
	}
	if !holds || now-s.since < d {
		return false
	}
	s.changing = false
	return true
}

// slow returns why a node counts as slow, or "".
func (f *fitness) slow(n ids.NodeID) string {
	if s := f.slowness[n]; s != nil {
		return s.why
	}
	return ""
}

// measures has the latencies and the CPU use of the nodes for which they are known.
type measures struct {
	response, sync measured[time.Duration]
	cpus           measured[float64]
}

type measured[T time.Duration | float64] struct {
	of     map[ids.NodeID]T
	median T
}

func newMeasured[T time.Duration | float64](of map[ids.NodeID]T) measured[T] {
	m := measured[T]{of: of}
	if len(of) > 0 {
		m.median = slices.Sorted(maps.Values(of))[len(of)/2]
	}
	return m
}

// measure summarizes the reports. A node's response time is the one that most other nodes observe, so neither a slow
// observer nor a single slow link counts against it.
func measure(live map[ids.NodeID]*nodeReport) *measures {
	observed := map[ids.NodeID][]time.Duration{}
	response, sync := map[ids.NodeID]time.Duration{}, map[ids.NodeID]time.Duration{}
	cpus := map[ids.NodeID]float64{}
	nodes := slices.Sorted(maps.Keys(live))
	observers := min(len(nodes), observersMax)
	for i := range observers {
		for _, l := range live[nodes[i*len(nodes)/observers]].report.GetLinks() {
			if to := ids.NodeID(l.Node); l.RoundTripUs > 0 && live[to] != nil {
				observed[to] = append(observed[to], time.Duration(l.RoundTripUs)*time.Microsecond)
			}
		}
	}
	for n, r := range live {
		if us := r.report.GetSyncUs(); us > 0 {
			sync[n] = time.Duration(us) * time.Microsecond
		}
		cpus[n] = r.report.GetUsedCpus()
	}
	for n, times := range observed {
		if slices.Sort(times); len(times) >= 2 {
			response[n] = times[(len(times)-1)/2]
		}
	}
	return &measures{newMeasured(response), newMeasured(sync), newMeasured(cpus)}
}

// slow describes which limit a node exceeds, or returns "". The limits are divided by strictness.
func (m *measures) slow(n ids.NodeID, strictness time.Duration) string {
	margin := slowMargin
	if m.cpus.of[n] >= max(busyCPUs, busyFactor*m.cpus.median) {
		margin = busyMargin
	}
	describe := func(what string, l measured[time.Duration]) string {
		if l.of[n] <= max(slowFactor*l.median/strictness, l.median+margin/strictness) {
			return ""
		}
		return fmt.Sprintf("%s %v (median node: %v)", what,
			l.of[n].Round(time.Millisecond), l.median.Round(10*time.Microsecond))
	}
	return cmp.Or(describe("response time", m.response), describe("disk sync latency", m.sync))
}

// unreachableLeaders returns the live nodes that lead ranges and to which the reporting node has no route. It uses the
// report that has just arrived, so links that have healed since the last evaluation do not count.
func (s *reports) unreachableLeaders(r *pontoonpb.NodeReport) (nodes []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.fitness.broken[ids.NodeID(r.GetNode())] {
		still := slices.ContainsFunc(r.GetLinks(), func(now *pontoonpb.LinkReport) bool {
			return now.Node == l.Node && now.BrokenMs > 0 && now.Via == 0
		})
		if still && s.leadsAnyLocked(ids.NodeID(l.Node)) {
			nodes = append(nodes, l.Node)
		}
	}
	return nodes
}

// avoidFor is how long a leaving or removed node is avoided after its last report. By then, calls to it fail before
// they are sent, and so can be retried safely.
const avoidFor = time.Minute

// evicted returns the unfit, leaving and removed nodes that have lost all their leaders. Other nodes stop routing
// to them. Otherwise a stale route could have a write in flight at the moment when a removed node stops.
func (s *reports) evicted(now time.Duration, k *catalog.Catalog) (nodes []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n := range s.fitness.unfit {
		nodes = append(nodes, uint64(n))
	}
	for _, n := range k.Nodes() {
		r := s.nodes[n.ID]
		if n.State >= pontoonpb.NodeState_NODE_LEAVING && r != nil && now-r.heard < avoidFor && s.fitness.unfit[n.ID] == "" {
			nodes = append(nodes, uint64(n.ID))
		}
	}
	return slices.DeleteFunc(nodes, func(n uint64) bool { return s.leadsAnyLocked(ids.NodeID(n)) })
}

func (s *reports) leadsAnyLocked(n ids.NodeID) bool { return len(s.led[n]) > 0 }
