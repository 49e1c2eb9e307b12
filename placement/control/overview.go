package control

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/steplog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// seen is the placement leader's in-memory state for overviews. An overview reuses the ranges of the last plan, and
// reads only the nodes again.
type seen struct {
	cluster *balancer.Cluster              // of the last plan; nil: none was made
	begun   map[ids.RangeID]overview.Doing // steps that added a replica; For is the start time
	leaving map[ids.NodeID]leaving         // the nodes that are leaving, as first seen by this leader
	// leaderless and behind record since when a range has had no leader, or a lagging replica. The maps are replaced,
	// never modified.
	leaderless, behind map[ids.RangeID]time.Duration
	history            *overview.History
	work               balancer.Work                     // what remained after the last plan
	done               overview.Done                     // what was completed up to the last plan
	events             []*pontoonpb.Event                // of the last few days, oldest first
	unsaved            bool                              // some events are not in the catalog yet
	saved              time.Duration                     // when events and steps were last written to the catalog
	steps              *steplog.Log                      // nil before this leader's first plan
	transfers          map[ids.RangeID]requestedTransfer // until a report shows their outcome
	stepsUnsaved       bool                              // steps has changes that are not in the catalog yet
}

// leaving is what a node held when it began to leave, for reporting its progress.
type leaving struct {
	at       time.Duration
	replicas int
}

// executed records a step that adds a replica, so that overviews can show its reason.
func (s *reports) executed(began time.Duration, step balancer.Step) {
	if step.Kind != balancer.AddLearner {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seen.begun == nil {
		s.seen.begun = map[ids.RangeID]overview.Doing{}
	}
	s.seen.begun[step.Range] = overview.Doing{Step: step, For: began}
}

// look stores a plan and its snapshot for overviews, and records the events since the previous plan.
func (s *Service) look(c *balancer.Cluster, plan *balancer.Plan, work balancer.Work) {
	st := &s.reports
	before, failed := st.storePlan(c, plan, work)
	history := st.history()
	if history == nil {
		return // this replica does not lead any more
	}
	state := s.known()
	s.findings.find(state)
	st.addEvents(history.Update(state, s.cfg.Wall.Now()))
	s.recordPlan(state, before, failed)
	s.Save(false)
}

// storePlan returns the snapshot of the previous plan, or nil, and the ranges whose steps have failed since.
func (s *reports) storePlan(
	c *balancer.Cluster, plan *balancer.Plan, work balancer.Work,
) (before *balancer.Cluster, failed map[ids.RangeID]bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before, failed = s.seen.cluster, maps.Clone(s.ended.failed)
	if before != nil {
		s.seen.done.Add(before, c)
	}
	s.plan, s.seen.cluster, s.seen.work = plan, c, work
	s.ended.reviewCopies(c)
	s.ended.expire(c.Now)
	arriving := map[ids.RangeID]bool{}
	for _, a := range plan.Arriving {
		arriving[a.Range] = true
	}
	for id, d := range s.seen.begun {
		// Forget the step once its replica is no longer catching up. Keep it for at least planWithin, because this plan
		// may predate the new learner.
		if !arriving[id] && c.Now-d.For > planWithin {
			delete(s.seen.begun, id)
		}
	}
	s.seen.followLeaving(c)
	s.seen.followRanges(c)
	return before, failed
}

func (s *reports) addEvents(news []*pontoonpb.Event) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen.events = append(s.seen.events, news...)
	s.seen.unsaved = s.seen.unsaved || len(news) > 0
}

// followLeaving records what each leaving node held when it began to leave. reports.mu must be held.
func (v *seen) followLeaving(c *balancer.Cluster) {
	now := map[ids.NodeID]leaving{}
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.State == balancer.Leaving {
			first, known := v.leaving[n.ID]
			if !known {
				first.at = c.Now
				for r := range c.Ranges {
					_, has := c.Ranges[r].Desc.On(n.ID)
					first.replicas += b2i(has)
				}
			}
			now[n.ID] = first
		}
	}
	v.leaving = now
}

// followRanges updates leaderless and behind. reports.mu must be held.
func (v *seen) followRanges(c *balancer.Cluster) {
	live := map[ids.NodeID]bool{}
	for i := range c.Nodes {
		live[c.Nodes[i].ID] = c.Nodes[i].Live
	}
	leaderless, behind := map[ids.RangeID]time.Duration{}, map[ids.RangeID]time.Duration{}
	note := func(now, before map[ids.RangeID]time.Duration, id ids.RangeID) {
		since, known := before[id]
		if !known {
			since = c.Now
		}
		now[id] = since
	}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		if r.Leader == 0 {
			note(leaderless, v.leaderless, r.Desc.ID)
		}
		if overview.IsBehind(r, func(n ids.NodeID) bool { return live[n] }) {
			note(behind, v.behind, r.Desc.ID)
		}
	}
	v.leaderless, v.behind = leaderless, behind
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

// known returns this replica's view of the cluster. Only the placement leader's view includes the nodes' reports.
func (s *Service) known() *overview.State { return s.knownAs(false) }

// changesVoters reports whether the voters of some range may have changed since a plan's snapshot was taken.
func changesVoters(c *balancer.Cluster, plan *balancer.Plan) bool {
	changes := func(s balancer.Step) bool { return s.Kind == balancer.Promote || s.Kind == balancer.RemoveReplica }
	for i := range c.Ranges {
		if doing := c.Ranges[i].Doing; doing != nil && changes(*doing) {
			return true
		}
	}
	return plan != nil && slices.ContainsFunc(plan.Steps, changes)
}

// drainsLeaders reports whether a draining node leads a range in a snapshot.
func drainsLeaders(c *balancer.Cluster, nodes []catalog.Node) bool {
	return slices.ContainsFunc(nodes, func(n catalog.Node) bool {
		return balancer.NodeState(n.State) == balancer.Draining &&
			slices.ContainsFunc(c.Ranges, func(r balancer.Range) bool { return r.Leader == n.ID })
	})
}

// knownAs implements known. If current is set, it takes a new snapshot of the ranges while their voters change, because
// the last plan's would overstate the fault tolerance. It also takes one after a split or a merge, and while a node
// is drained of its leaders, so that the status agrees with a drain that has just ended.
func (s *Service) knownAs(current bool) *overview.State {
	now, leads := s.cfg.Clock.Now(), s.replica.Leads()
	st := &s.reports
	st.mu.Lock()
	last, plan := st.seen.cluster, st.plan
	st.mu.Unlock()
	k := s.replica.Catalog()
	ranges, members := k.Directory().Len(), k.Nodes()
	if last == nil || !leads || current && (ranges != len(last.Ranges) || changesVoters(last, plan) || drainsLeaders(last, members)) {
		last = s.cluster()
	}
	c := *last
	c.Now, c.Nodes = now, nil
	out := &overview.State{Cluster: &c}
	nodes := k.Nodes()
	out.Settings, c.Settings = k.Settings(), s.settings(k)
	out.Floor = k.Floor()
	out.Retention = s.cfg.Retention
	out.Unfinished = len(k.Unfinished()) > 0
	slices.SortStableFunc(nodes, func(a, b catalog.Node) int { return strings.Compare(a.Name, b.Name) })
	if leads {
		out.Leader, out.Listening = s.cfg.Node, !s.warmedUp()
		s.fillState(out, nodes)
	} else {
		s.stateAlone(out, nodes)
	}
	expectOnly(&c)
	if leads && !out.Listening && out.Plan == nil {
		// A new leader's first plan is up to a second away. Without one, the cluster would appear to be at rest.
		_ = s.protect(func() error { // the rest of the state is still of use
			var planner balancer.Planner
			out.Plan = planner.Plan(&c)
			out.Work = planner.Work()
			return nil
		})
	}
	out.Jobs = s.runningJobs(&c, k)
	return out
}

// fillState completes a state with what the nodes have reported.
func (s *Service) fillState(out *overview.State, nodes []catalog.Node) {
	st, c, now := &s.reports, out.Cluster, out.Cluster.Now
	st.mu.Lock()
	defer st.mu.Unlock()
	for _, n := range nodes {
		c.Nodes = append(c.Nodes, s.nodeLocked(now, n))
		more := overview.Node{Record: catalog.NodeToProto(n), Silent: now - st.heardLocked(now, n)}
		more.Lag = st.fitness.lag(n.ID)
		if r := st.nodes[n.ID]; r != nil {
			more.Report, more.Slow = r.report, st.fitness.slow(n.ID)
			more.Response = st.fitness.response[n.ID]
		}
		if first, ok := st.seen.leaving[n.ID]; ok {
			more.Had, more.LeavingFor = first.replicas, now-first.at
		}
		out.Nodes = append(out.Nodes, more)
	}
	out.Leaderless, out.Behind, out.Broken = st.seen.leaderless, st.seen.behind, st.fitness.broken
	out.Work, out.Done = st.seen.work, st.seen.done
	out.FullQuotas = st.quotas.full()
	out.Plan, out.Begun = st.ended.withHeld(st.plan), map[ids.RangeID]overview.Doing{}
	for id, d := range st.seen.begun {
		d.For = now - d.For
		out.Begun[id] = d
	}
	for id, d := range st.doing {
		if id == d.step.Range {
			out.Doing = append(out.Doing, overview.Doing{Step: d.step, For: now - d.at})
		}
	}
	if st.seen.events == nil {
		st.seen.events = overview.Events(out.Settings[overview.EventsSetting])
	}
	out.Events = st.seen.events[:len(st.seen.events):len(st.seen.events)]
}

// stateAlone completes a state without reports, from this replica's catalog and the nodes that this node can reach.
func (s *Service) stateAlone(out *overview.State, nodes []catalog.Node) {
	for _, n := range nodes {
		live := n.ID == s.cfg.Node || s.cfg.Transport.Alive(n.ID)
		out.Cluster.Nodes = append(out.Cluster.Nodes, balancer.Node{
			ID: n.ID, Name: n.Name, Labels: n.Labels, State: balancer.NodeState(n.State), Live: live,
			Expected: n.DiskID == 0,
		})
		out.Nodes = append(out.Nodes, overview.Node{Record: catalog.NodeToProto(n)})
	}
	out.Events = overview.Events(out.Settings[overview.EventsSetting])
}

// Alone returns this replica's view of the cluster, for use when there is no placement leader. ok is false if this node
// has no replica.
func (s *Service) Alone() (_ *overview.State, ok bool) {
	if !s.replica.Present() {
		return nil, false
	}
	return s.known(), true
}

func (s *reports) history() *overview.History {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seen.history
}

// Show serves the calls for an overview and for lists of ranges. ok is false for other calls.
func (s *Service) Show(c *pontoonpb.PlacementCall) (shown []byte, ok bool, err error) {
	var (
		out proto.Message
		q   pontoonpb.RangesRequest
	)
	switch k := c.GetKind().(type) {
	case *pontoonpb.PlacementCall_Overview:
		if !s.replica.Leads() {
			return nil, true, s.replica.NotLeader()
		}
		var made *pontoonpb.OverviewResponse
		if err := s.protect(func() error { made = overview.Make(s.knownAs(true), s.reports.history()); return nil }); err != nil {
			made = &pontoonpb.OverviewResponse{Errors: []string{"failed to compute the cluster's status"}}
		}
		s.findings.addPanic(made)
		out = made
	case *pontoonpb.PlacementCall_Ranges:
		if !s.replica.Leads() {
			return nil, true, s.replica.NotLeader()
		}
		if err := proto.Unmarshal(k.Ranges, &q); err != nil {
			return nil, true, status.Error(codes.InvalidArgument, "pontoon: malformed request for ranges")
		}
		if err := s.protect(func() (err error) { out, err = overview.Rows(s.known(), &q); return err }); err != nil {
			return nil, true, err
		}
	default:
		return nil, false, nil
	}
	shown, err = proto.Marshal(out)
	return shown, true, err
}

// putInWords adds the human-readable parts to a plan reply: descriptions of its steps, the replicas that are receiving
// data, the progress, the effects of a previewed change, and past changes.
func (s *Service) putInWords(q *pontoonpb.PlanQuery, unreplaced overview.Unreplaced, out *pontoonpb.PlanReply) {
	state := s.knownAs(q.GetSuppose() != nil)
	for _, steps := range [][]*pontoonpb.PlanStep{out.Steps, out.UnderWay} {
		for _, p := range steps {
			p.Text = state.StepText(p)
		}
	}
	out.UnderWay = append(out.UnderWay, state.Copies()...)
	out.Rebalancing = overview.Rebalancing(state, s.reports.history())
	if q.GetSuppose() != nil {
		out.Says = overview.Supposed(state, q.Suppose, unreplaced, out)
	}
	if q.GetHistory() {
		s.addHistory(q, state, out)
	}
}
