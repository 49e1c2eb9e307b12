package control

import (
	"bytes"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/retry"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// reports holds what the nodes have reported to the placement leader: the leaders of ranges, their size and
// their load. It is kept in memory only. A new leader asks for all of it.
type reports struct {
	// The replica calls Elected under its own lock, so no method of Replica may be called while mu is held.
	mu     sync.Mutex
	since  time.Duration                // guarded by mu: start of this leadership; 0: not known yet
	nodes  map[ids.NodeID]*nodeReport   // guarded by mu
	met    map[ids.NodeID]met           // guarded by mu: nodes that have not reported yet
	ranges map[ids.RangeID]*rangeReport // guarded by mu
	doing  map[ids.RangeID]*doing       // guarded by mu: steps in flight
	marks  map[ids.RangeID]mark         // guarded by mu: when placement last changed a range
	plan   *balancer.Plan               // guarded by mu: the newest plan
	calm   time.Duration                // guarded by mu: planHurry is not used before this time
	quotas quotas                       // guarded by mu
	seen   seen                         // guarded by mu

	led map[ids.NodeID]map[ids.RangeID]*rangeReport // guarded by mu: ranges by leader, see setLeaderLocked

	started map[ids.NodeID]release // guarded by mu: the release that each node has registered with

	awaited time.Duration                // guarded by mu: until this time, a caller waits for a member's replicas
	unready map[ids.NodeID]time.Duration // guarded by mu: the starting nodes that wait for repairs, and when each last asked

	ended  outcomes // guarded by mu
	copies copies   // guarded by mu

	scatters map[uint64]*balancer.Plan // guarded by mu: the last plan of each scatter job; replaced, never changed

	fitness fitness // guarded by mu
	staging staging // guarded by mu
	zone    balancer.ZoneWatch
	links   links
}

// nodeReport is the newest report of a node, and when it arrived.
type nodeReport struct {
	report *pontoonpb.NodeReport
	heard  time.Duration
	steady time.Duration // since when the node has reported without a gap

	reserved reservations
}

// met records when this leader first saw a node with this disk ID. The ID is 0 before the node's first start.
type met struct {
	disk uint64
	at   time.Duration
}

// rangeReport is the last report from the leader of a range.
type rangeReport struct {
	report *pontoonpb.RangeReport
	leader ids.NodeID
	since  time.Duration // when that leader was first reported
	// appeared is when the range was first reported. The split that created it may still be running, or may have failed
	// halfway, and has then left no mark.
	appeared time.Duration
	// inherited is the last report of the previous leader.
	inherited *pontoonpb.RangeReport
	// end is where the range ended when its report last had the directory's generation. resized is set while it ends elsewhere.
	end     []byte
	resized bool
}

// describes reports whether the reported size is that of the range's present span, and not from before a split or a merge.
func (r *rangeReport) describes(d *ids.Descriptor) bool {
	if r.report.GetGeneration() >= uint64(d.Generation) || r.end == nil {
		r.end = d.Span.End
	}
	r.resized = !bytes.Equal(r.end, d.Span.End)
	return !r.resized
}

// rates returns a range's requests per second and its cost. A new leader has no sample yet. If the range counted as idle
// meanwhile, its node would attract further leaders, which would then have to move again.
func (r *rangeReport) rates(now time.Duration) (writes, reads, cost float64) {
	p, old := r.report, r.inherited
	if now-r.since >= warmUpTime {
		old = nil
	}
	return max(p.GetWrites(), old.GetWrites()), max(p.GetReads(), old.GetReads()), max(p.GetCost(), old.GetCost())
}

// mark is when placement last changed a range, and when it last split it.
type mark struct{ changed, split time.Duration }

// doing is a step that was sent to a range's leader.
type doing struct {
	step balancer.Step
	at   time.Duration
}

// forget clears all state when this replica becomes the leader.
func (s *reports) forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.since, s.unready = 0, map[ids.NodeID]time.Duration{}
	s.nodes, s.met = map[ids.NodeID]*nodeReport{}, map[ids.NodeID]met{}
	s.ranges, s.started = map[ids.RangeID]*rangeReport{}, map[ids.NodeID]release{}
	s.led = map[ids.NodeID]map[ids.RangeID]*rangeReport{}
	s.doing, s.marks, s.plan = map[ids.RangeID]*doing{}, map[ids.RangeID]mark{}, nil
	s.quotas, s.fitness, s.zone = quotas{}, fitness{}, balancer.ZoneWatch{}
	s.staging = staging{}
	s.links.forget()
	s.ended = outcomes{done: map[ids.RangeID]*doing{}, failed: map[ids.RangeID]bool{}, retries: retry.Log{}, copying: map[copyKey]doing{}}
	s.seen = seen{history: &overview.History{}, transfers: map[ids.RangeID]requestedTransfer{}}
	s.scatters, s.copies = nil, nil
}

// heardLocked returns when a node last reported. If it never has, it returns when this leader learned of the node, so
// that one that has just joined does not count as unreachable. mu must be held.
func (s *reports) heardLocked(now time.Duration, n catalog.Node) time.Duration {
	if r := s.nodes[n.ID]; r != nil {
		return r.heard
	}
	if s.since == 0 {
		return now // this replica has just begun to lead
	}
	first, known := s.met[n.ID]
	if !known || first.disk != n.DiskID {
		first = met{n.DiskID, now}
		if !known && now-s.since <= 2*warmUpTime {
			first.at = s.since // the node predates this leadership
		}
		s.met[n.ID] = first
	}
	return first.at
}

// forgetIfRemovedLocked drops the last report of a node that was removed and has stopped reporting. Only the time of
// that report stays, for heardLocked.
func (s *reports) forgetIfRemovedLocked(now time.Duration, n catalog.Node) {
	if r := s.nodes[n.ID]; r != nil && n.State == pontoonpb.NodeState_NODE_GONE && now-r.heard >= silentAfter {
		s.met[n.ID] = met{n.DiskID, r.heard}
		delete(s.nodes, n.ID)
		delete(s.led, n.ID)
	}
}

// forgetMerged drops what is known of the ranges that a snapshot of the whole cluster lacks. The new half of a split may
// not be published yet, so a range stays while a node leads it, and so does a recent mark.
func (s *reports) forgetMerged(c *balancer.Cluster) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(c.Ranges); max(len(s.ranges), len(s.marks)) <= n+n/8 {
		return // too few for a pass over all ranges
	}
	listed := make(map[ids.RangeID]bool, len(c.Ranges))
	for i := range c.Ranges {
		listed[c.Ranges[i].Desc.ID] = true
	}
	maps.DeleteFunc(s.ranges, func(id ids.RangeID, r *rangeReport) bool { return !listed[id] && s.led[r.leader][id] == nil })
	maps.DeleteFunc(s.marks, func(id ids.RangeID, m mark) bool {
		return !listed[id] && s.ranges[id] == nil && c.Now-max(m.changed, m.split) > describedWithin
	})
}

// take stores a report. It returns whether the node's next report must be a full one.
func (s *reports) take(now time.Duration, r *pontoonpb.NodeReport) (whole bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.nodes == nil {
		return true // the report came before this replica noticed that it leads
	}
	node := ids.NodeID(r.GetNode())
	known := s.nodes[node]
	if known == nil && !r.GetWhole() {
		return true
	}
	steady := now
	if known != nil && now-known.heard < silentAfter {
		steady = known.steady
	}
	s.nodes[node] = &nodeReport{report: r, heard: now, steady: steady}
	if known != nil {
		known.reserved.reported()
		s.nodes[node].reserved = known.reserved
	}
	s.copies.take(now, r.GetSnapshots())
	s.links.take(r.GetWriteSamples())
	led := make(map[ids.RangeID]bool, len(r.GetRanges()))
	for _, rr := range r.GetRanges() {
		id := ids.RangeID(rr.GetRangeId())
		led[id] = true
		st := s.ranges[id]
		if st == nil {
			st = &rangeReport{appeared: now}
			s.ranges[id] = st
		}
		if st.report.GetTerm() > rr.GetTerm() {
			continue // the node was deposed and does not know it yet; a term has one leader
		}
		if rr.GetUnmeasured() && rr.GetGeneration() == st.report.GetGeneration() {
			rr.Bytes = max(rr.Bytes, st.report.GetBytes()) // the previous leader had a better estimate
			rr.History = max(rr.History, st.report.GetHistory())
		}
		if st.leader != node || st.report.GetTerm() != rr.GetTerm() { // a transfer sets the leader before it reports
			st.inherited = st.report
		}
		if st.report = rr; st.leader != node {
			s.setLeaderLocked(st, node, now)
		}
	}
	for _, id := range r.GetLeft() {
		if st := s.ranges[ids.RangeID(id)]; st != nil && st.leader == node && !led[ids.RangeID(id)] {
			s.setLeaderLocked(st, 0, st.since)
		}
	}
	if !r.GetWhole() {
		return false
	}
	for id, st := range s.led[node] {
		if !led[id] {
			s.setLeaderLocked(st, 0, st.since)
		}
	}
	return false
}

// setLeaderLocked changes the leader of a range, and keeps the index by leader up to date. 0 means unknown.
func (s *reports) setLeaderLocked(r *rangeReport, leader ids.NodeID, since time.Duration) {
	id := ids.RangeID(r.report.GetRangeId())
	delete(s.led[r.leader], id)
	r.leader, r.since = leader, since
	if leader == 0 {
		return
	}
	if s.led[leader] == nil {
		s.led[leader] = map[ids.RangeID]*rangeReport{}
	}
	s.led[leader][id] = r
}

// LeaderOf returns the node that leads a range, as it was last reported. 0: unknown. Only the placement
// leader gets reports.
func (s *Service) LeaderOf(id ids.RangeID) ids.NodeID {
	s.reports.mu.Lock()
	defer s.reports.mu.Unlock()
	if r := s.reports.ranges[id]; r != nil {
		return r.leader
	}
	return 0
}

// full returns the live nodes whose disk is too full for more data, by id.
func (s *reports) full(now time.Duration) (nodes []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, n := range s.nodes {
		if n.report.GetFull() && now-n.heard < silentAfter {
			nodes = append(nodes, uint64(id))
		}
	}
	slices.Sort(nodes)
	return nodes
}

// divisions returns the pieces into which the last plan wants a node to divide its ranges.
func (s *reports) divisions(node ids.NodeID) map[uint64]uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.plan == nil {
		return nil
	}
	wanted := map[uint64]uint32{}
	for id, pieces := range s.plan.Divide {
		if s.led[node][id] != nil {
			wanted[uint64(id)] = uint32(pieces)
		}
	}
	return wanted
}

// latencyLocked returns the mean duration of client requests, or 0 if there are none. mu must be held.
func (s *reports) latencyLocked(nodes []balancer.Node) time.Duration {
	var inFlight, rate float64
	for i := range nodes {
		if n := s.nodes[nodes[i].ID]; n != nil && nodes[i].Live && n.report.GetRates().GetInFlight() > 0 {
			r := n.report.Rates
			inFlight, rate = inFlight+r.InFlight, rate+r.Writes+r.Reads
		}
	}
	return time.Duration(inFlight / max(rate, 1) * float64(time.Second))
}

// note remembers when placement changed ranges.
func (s *reports) note(now time.Duration, split bool, rs ...ids.RangeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range rs {
		m := s.marks[r]
		if split {
			m.split = now
		} else {
			m.changed = now
		}
		if s.marks != nil {
			s.marks[r] = m
		}
	}
}

// markFailed adds the failures in the nodes' current reports to a snapshot. A report about a replica that was
// removed meanwhile says nothing about its successor.
func (s *reports) markFailed(c *balancer.Cluster) {
	type key struct{ r, replica uint64 }
	var all []*pontoonpb.FailedReplica
	s.mu.Lock()
	for _, n := range s.nodes {
		if c.Now-n.heard < silentAfter {
			all = append(all, n.report.GetFailed()...)
		}
	}
	s.mu.Unlock()
	if len(all) == 0 {
		return
	}
	failed := make(map[key]*pontoonpb.FailedReplica, len(all))
	for _, f := range all {
		failed[key{f.GetRangeId(), f.GetReplica()}] = f
	}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			if f := failed[key{uint64(r.Desc.ID), uint64(rep.Replica)}]; f != nil {
				age := time.Duration(f.GetSinceMs()) * time.Millisecond
				r.Failed = append(r.Failed, inventory.Failure{Node: rep.Node, Stopped: f.GetStopped(), For: age, LacksBytes: f.GetLacksBytes()})
			}
		}
		r.CaughtUp = slices.DeleteFunc(r.CaughtUp, r.Failed.On) // the leader of an idle range does not notice
	}
}
