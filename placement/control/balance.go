package control

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// The placement leader plans every second, or less often if there are many ranges. It sends the steps to the
// leaders of the ranges:
//
//	reports of the nodes ─► reports ─────┐
//	the catalog: nodes, ranges, jobs ────┴─► balancer.Plan ─► steps ─► Executor ─► leaders of the ranges
//	   ▲                                                                               │
//	   └────────────── newer descriptors ──────────────────────────────────────────────┘
//
// Between two plans, it sends the next steps of the last plan's moves as reports come in (steps.go).
//
// It keeps no important state in memory. Half-done changes are visible in the descriptors, and the operators'
// jobs and the limits of the nodes' shares are in the catalog.

// Executor executes steps. It returns the new descriptors that a step has produced.
type Executor interface {
	Execute(ctx context.Context, s balancer.Step, d *ids.Descriptor) ([]*ids.Descriptor, error)
}

const (
	// The pause between two plans is planRest times the time that a plan takes (15 ms with 10,000 ranges). The pause is
	// at least planEvery and at most planWithin.
	planEvery  = time.Second
	planWithin = 10 * time.Second
	planRest   = 100
	// planRestMoving replaces planRest while more moves are queued than one plan starts. Small ranges move so fast that
	// the nodes would otherwise spend most of their time waiting for the next plan.
	planRestMoving = 10
	// planHurry replaces planEvery while a caller waits for a node to be removed, or for a new node to get its
	// replicas.
	planHurry = balancer.AdvanceEvery
	// warmUpTime is how long a new placement leader collects reports before it plans. Nodes report every
	// other second.
	warmUpTime = 5 * time.Second
	// silentAfter is the time without a report after which a node counts as dead.
	silentAfter = 5 * time.Second
	// hearsayMax limits how long the replacement of an unreachable node is delayed because other nodes still hear from
	// it.
	hearsayMax = time.Hour
)

// Run plans whenever the replica leads. It returns once ctx ends or the replica no longer exists, and its steps have ended.
func (s *Service) Run(ctx context.Context, replicaExists func() bool) {
	defer s.steps.Wait()
	var planner balancer.Planner
	var chooser balancer.Chooser
	protected := func(f func()) {
		if s.protect(func() error { f(); return nil }) != nil {
			planner, chooser = balancer.Planner{}, balancer.Chooser{}
			s.forgetPlan()
		}
	}
	advance := func() { protected(func() { s.advance(ctx, &planner) }) }
	for rest := planEvery; s.rest(ctx, rest, advance); {
		rest = planEvery
		if !replicaExists() {
			return
		}
		if !s.replica.Leads() || !s.warmedUp() {
			s.findings.forget()
			chooser = balancer.Chooser{}
			continue
		}
		protected(func() {
			began := time.Now()
			s.judgeNodes()
			c := s.cluster()
			s.reports.forgetMerged(c)
			s.reports.followCopies(c)
			s.reviewLinks(c)
			s.chooseLeaders(&chooser, c)
			steps := s.jobSteps(c)
			plan := planner.Plan(c)
			s.look(c, plan, planner.Work())
			s.storeLimits(c, plan)
			s.recordStaging(c)
			rest = restAfter(plan, time.Since(began))
			s.retire(ctx, c)
			s.execute(ctx, s.reports.deferTransfers(c, append(steps, plan.Steps...)), c.Settings.Effective())
		})
	}
}

// restAfter returns the pause before the next plan, given how long the last one took to compute.
func restAfter(plan *balancer.Plan, took time.Duration) time.Duration {
	rest := planRest * took
	if len(plan.Moves) > len(plan.Active) {
		rest = planRestMoving * took
	}
	return min(max(planEvery, rest), planWithin)
}

// rest waits until the next plan is due. It waits less if a caller waits for a member's replicas, or if a node
// is being removed and no step has failed lately. It calls meanwhile every planHurry.
func (s *Service) rest(ctx context.Context, rest time.Duration, meanwhile func()) bool {
	look := planHurry
	if !s.replica.Leads() {
		look = planEvery
	}
	for began := time.Now(); clock.Rest(ctx, look); {
		if time.Since(began) >= rest-planHurry/2 {
			return true
		}
		hurry := rest == planEvery && s.replica.Leads() && s.replica.Catalog().Leaving()
		s.reports.mu.Lock()
		now := s.cfg.Clock.Now()
		hurry = hurry && now >= s.reports.calm ||
			now < s.reports.awaited && time.Since(began) >= (rest-planHurry/2)/(planEvery/planHurry)
		s.reports.mu.Unlock()
		if hurry {
			return true
		}
		meanwhile()
	}
	return false
}

// warmedUp reports whether this leader has collected reports for long enough, or has complete reports from
// all live nodes.
func (s *Service) warmedUp() bool {
	now := s.cfg.Clock.Now()
	nodes := s.replica.Catalog().Nodes()
	s.reports.mu.Lock()
	defer s.reports.mu.Unlock()
	if s.reports.since == 0 {
		s.reports.since = now
	}
	return now-s.reports.since >= warmUpTime || !slices.ContainsFunc(nodes, func(n catalog.Node) bool {
		return s.reports.nodes[n.ID] == nil && n.State != pontoonpb.NodeState_NODE_GONE && n.DiskID != 0 &&
			(n.ID == s.cfg.Node || s.cfg.Transport.Alive(n.ID))
	})
}

// cluster returns the snapshot from which a plan is made.
func (s *Service) cluster() *balancer.Cluster {
	dir := s.replica.Catalog().Directory()
	return s.clusterOf(dir.InKeyOrder())
}

// rangesPerLock is how many ranges a snapshot reads before it releases the lock, so that reports are not blocked.
const rangesPerLock = 1024

// clusterOf returns a snapshot of all nodes and the given ranges, which are in key order.
func (s *Service) clusterOf(ranges []*ids.Descriptor) *balancer.Cluster {
	now := s.cfg.Clock.Now()
	k := s.replica.Catalog()
	nodes, set := k.Nodes(), s.settings(k)
	jobs, firstOnDemand := k.Jobs(), k.FirstOnDemand()
	limits, _ := k.Setting(setting.Shares)
	staged, _ := k.Setting(setting.Staging)
	links, _ := k.Setting(setting.Links)
	c := &balancer.Cluster{Now: now, Settings: set, Ranges: make([]balancer.Range, 0, len(ranges))}
	st := &s.reports
	c.Links = st.links.findings(s.cfg.Wall.Now(), links)
	for chunk := range slices.Chunk(ranges, rangesPerLock) {
		st.mu.Lock()
		for _, d := range chunk {
			r := balancer.Range{Desc: d, Kept: d.Kept, Inherited: d.ID < firstOnDemand}
			if d.ID == ids.PlacementRange {
				r.Leader = s.cfg.Node
				for _, v := range d.Replicas {
					r.CaughtUp = append(r.CaughtUp, v.Node) // assumed: the leader checks a learner before promoting it
				}
			} else if rs := st.ranges[d.ID]; rs != nil {
				fillRange(&r, rs, now)
			} else {
				r.Unmeasured = true
			}
			m := st.marks[d.ID]
			r.ChangedAt, r.SplitAt = m.changed, max(r.SplitAt, m.split, st.since) // the previous leader may just have split it
			if r.Doing = st.underWayLocked(now, d); r.Doing != nil {
				r.Busy = r.Doing.Kind.String()
			}
			c.Ranges = append(c.Ranges, r)
		}
		st.mu.Unlock()
	}
	st.markFailed(c)
	st.markCopies(c)
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, n := range nodes {
		st.forgetIfRemovedLocked(now, n)
		c.Nodes = append(c.Nodes, s.nodeLocked(now, n))
	}
	applyStaging(c, staged)
	st.copies.markStaged(c)
	c.Latency = st.latencyLocked(c.Nodes)
	c.FailedSteps = maps.Clone(st.ended.retries)
	c.HotSince = map[ids.NodeID]time.Duration{}
	if st.plan != nil {
		c.Moves, c.Trends = st.plan.Moves, st.plan.Trends
		maps.Copy(c.HotSince, st.plan.HotSince)
	}
	c.Trends = c.Trends.WithLimits(trend.ParseLimits(limits))
	expectOnly(c)
	applyPins(c, jobs, s.cfg.Wall.Now()) // it needs the nodes
	st.zone.Observe(c)
	return c
}

// expectOnly clears the Expected flag of nodes that have replicas. The nodes that bootstrap a cluster have replicas
// before they first start, which are replaced like those of any unreachable node.
func expectOnly(c *balancer.Cluster) {
	if slices.ContainsFunc(c.Nodes, func(n balancer.Node) bool { return n.Expected }) {
		holds := holders(c)
		for i := range c.Nodes {
			n := &c.Nodes[i]
			if n.Expected = n.Expected && !holds[n.ID]; n.Expected {
				n.Silent = 0
			}
		}
	}
}

// holders returns the nodes with replicas.
func holders(c *balancer.Cluster) map[ids.NodeID]bool {
	holds := map[ids.NodeID]bool{}
	for i := range c.Ranges {
		for _, r := range c.Ranges[i].Desc.Replicas {
			holds[r.Node] = true
		}
	}
	return holds
}

func fillRange(r *balancer.Range, rs *rangeReport, now time.Duration) {
	p := rs.report
	r.Leader, r.LeaderSince, r.Bytes = rs.leader, rs.since, p.GetBytes()
	r.Writes, r.Reads, r.Cost = rs.rates(now)
	r.Worker, r.SplitAt = p.GetWorker(), rs.appeared
	if d := p.GetDivision(); d != nil {
		r.Division = &cost.Division{Keys: d.Keys, Obstacle: d.Obstacle}
	}
	r.HotKey, r.Leases, r.Unmeasured = p.GetHotKey(), p.GetLeases(), p.GetUnmeasured() || !rs.describes(r.Desc)
	r.History, r.LeasedBytes = p.GetHistory(), p.GetLeasedBytes()
	r.StoredBytes, r.DeletionBytes = p.GetStoredBytes(), p.GetDeletionBytes()
	r.CaughtUp = slices.Grow(r.CaughtUp, len(p.GetCaughtUp()))
	for _, n := range p.GetCaughtUp() {
		r.CaughtUp = append(r.CaughtUp, ids.NodeID(n))
	}
	if k := p.GetSplitKey(); len(k) > 0 && r.Desc.Span.Contains(k) {
		r.SplitKey = k
	}
	r.Cuts = cutsWithin(r.Desc.Span, p.GetCuts())
}

// nodeLocked returns the planner's view of a node. reports.mu must be held.
func (s *Service) nodeLocked(now time.Duration, n catalog.Node) balancer.Node {
	out := balancer.Node{ID: n.ID, Name: n.Name, Labels: n.Labels, State: balancer.NodeState(n.State)}
	if st := s.reports.nodes[n.ID]; st != nil {
		out.CapacityBytes, out.FreeBytes, out.Full = st.report.GetCapacityBytes(), st.report.GetFreeBytes(), st.report.GetFull()
		out.Reserved, out.DataBytes, out.DiskBytes = st.reserved.bytes, st.report.GetDataBytes(), st.report.GetDiskBytes()
		out.CPUs, out.UsedCPUs = st.report.GetCpus(), st.report.GetUsedCpus()
		out.QueueWait = time.Duration(st.report.GetQueueUs()) * time.Microsecond
		out.SyncLatency = time.Duration(st.report.GetSyncUs()) * time.Microsecond
		out.MachineBusy, out.DiskBusy = st.report.GetMachineBusy(), st.report.GetDisk().GetBusy()
	}
	out.Unfit = s.reports.fitness.unfit[n.ID]
	out.Silent = now - s.reports.heardLocked(now, n)
	out.Live = out.Silent < silentAfter // a node that has not reported to a new leader yet is not dead
	if n.ID != s.cfg.Node && !s.cfg.Transport.Alive(n.ID) {
		out.Live = false
	}
	if out.Live || out.Silent < hearsayMax && s.cfg.Seen(n.ID) {
		out.Silent = 0 // other nodes hear from it, so it needs no replacement yet
	}
	if n.DiskID == 0 { // it was added and has not started yet
		out.Expected, out.Live = true, false
		out.State = max(out.State, balancer.Draining)
	}
	return out
}

// ReplicaRequest returns the request to a range's leader for a step that changes replicas.
func ReplicaRequest(s balancer.Step) *pontoonpb.ChangeReplicasRequest {
	req := &pontoonpb.ChangeReplicasRequest{Generation: uint64(s.Generation)}
	switch s.Kind {
	case balancer.AddLearner:
		req.Add = uint64(s.Node)
	case balancer.Promote:
		req.Promote = []uint64{uint64(s.Node)}
	}
	if s.Remove != 0 {
		req.Remove = []uint64{uint64(s.Remove)}
	}
	return req
}
