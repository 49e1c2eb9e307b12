package control

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The placement leader finds the nodes that are alive but unfit to lead ranges, and the balancer moves their
// leaders away. A node is unfit if it is slow (latencies.go) or short of disk space, or if a broken link keeps it
// from serving other nodes.
const (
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
)

// fitness records which live nodes should not lead ranges, and why.
type fitness struct {
	slowness map[ids.NodeID]*slowness               // nil before the first evaluation
	broken   map[ids.NodeID][]*pontoonpb.LinkReport // replaced by each evaluation, so overviews may keep it
	unfit    map[ids.NodeID]string                  // see balancer.Node.Unfit
	remote   map[ids.NodeID]bool                    // see remoteNodes
	short    map[ids.NodeID]string                  // nodes that are low on disk space, and how low
	response map[ids.NodeID]time.Duration           // see responseTimes
	baseline diskBaseline
	// probe asks all nodes to measure their disks, because one looks slow. A node without leaders may have no I/O of
	// its own, and would then neither serve as a comparison nor show that it is still slow.
	probe bool
}

// slowness is the history of one node. Times are on the service's clock.
type slowness struct {
	why       string        // not empty while the node is slow
	lag       string        // see measures.lag; of the last evaluation
	disk      bool          // its disk has been slow since why was set
	changing  bool          // recent reports contradict why
	since     time.Duration // when changing became true
	hold      time.Duration // how long recovery takes; 0: it was never slow
	recovered time.Duration
	best      time.Duration // the lowest response time; 0: unknown
}

// judgeNodes reevaluates the fitness of all nodes from the newest reports.
func (s *Service) judgeNodes() {
	now := s.cfg.Clock.Now()
	k := s.replica.Catalog()
	nodes, freeMin := k.Nodes(), s.settings(k).Effective().FreeMin
	st := &s.reports
	st.mu.Lock()
	defer st.mu.Unlock()
	live := map[ids.NodeID]*nodeReport{}
	for _, n := range nodes {
		// The transport is not asked. It counts a node as down during each long stall, so that node would never be found slow.
		if r := st.nodes[n.ID]; r != nil && now-r.heard < silentAfter && n.State != pontoonpb.NodeState_NODE_GONE {
			live[n.ID] = r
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
	m := measure(live, &f.baseline)
	m.hasty, f.probe = after == 0, false
	f.response = maps.Clone(m.response.of)
	f.discountDistance(m)
	for _, n := range slices.Sorted(maps.Keys(live)) {
		s, found := f.slowness[n], symptom{}
		s.lag = m.lag(n)
		if s.why != "" {
			found = m.examine(n, 2)
			s.disk = s.disk || found.disk
			if still := found.why != "" || found.suspect && s.disk; s.lasted(now, !still, s.hold) {
				s.why, s.disk, s.changing, s.recovered = "", false, false, now
			}
		} else {
			if 2*(slow+1) < len(live) {
				found = m.examine(n, 1)
			}
			if s.lasted(now, found != symptom{}, after) && found.why != "" {
				if now-s.recovered > recoverMax {
					s.hold = 0
				}
				s.why, s.disk, s.changing, s.hold = found.why, found.disk, false, min(max(2*s.hold, recoverAfter), recoverMax)
				slow++
			}
		}
		if f.probe = f.probe || s.disk || found.suspect; s.why != "" {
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

// lasted reports whether a condition has held in all calls for the duration d.
func (s *slowness) lasted(now time.Duration, holds bool, d time.Duration) bool {
	if !holds || !s.changing {
		s.changing, s.since = holds, now
	}
	return holds && now-s.since >= d
}

// slow returns why a node counts as slow, or "".
func (f *fitness) slow(n ids.NodeID) string {
	if s := f.slowness[n]; s != nil {
		return s.why
	}
	return ""
}

// lag returns in what way a node has just responded slowly, or "".
func (f *fitness) lag(n ids.NodeID) string {
	if s := f.slowness[n]; s != nil {
		return s.lag
	}
	return ""
}

func (s *reports) probeDisks() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fitness.probe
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
