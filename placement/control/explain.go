package control

import (
	"cmp"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/text/nodenames"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Report stores a node's report. The reply tells the node what the leader still needs from it.
func (s *Service) Report(r *pontoonpb.NodeReport) (*pontoonpb.PlacementReply, error) {
	if !s.replica.Leads() {
		return nil, s.replica.NotLeader()
	}
	reply := &pontoonpb.PlacementReply{Whole: s.reports.take(s.cfg.Clock.Now(), r), Listening: !s.warmedUp()}
	s.replyMu.Lock()
	defer s.replyMu.Unlock()
	k := s.replica.Catalog()
	set := s.settings(k)
	reply.SplitBytes, reply.SplitLoad = set.SplitsAt()
	if set.OnDemand {
		reply.SplitBytes = s.reports.splitKeyAbove(reply.SplitBytes)
	}
	reply.SplitLoadDefault, reply.Divide = set.SplitLoad == 0, s.reports.divisions(ids.NodeID(r.GetNode()))
	now := s.cfg.Clock.Now()
	reply.Full, reply.Unreachable = s.reports.full(now), s.reports.unreachableLeaders(r)
	reply.Evicted, reply.Features = s.reports.evicted(now, k), k.InForce()
	reply.ProbeDisk, reply.Settings = s.reports.probeDisks(), s.closed.of(k)
	if states := s.reports.quotaStates(now, k, reply.Listening, s.log); len(states) > 0 {
		s.reports.shareQuotas(r, now, states, reply)
	}
	for _, rr := range r.GetRanges() {
		d := k.Range(ids.RangeID(rr.GetRangeId()))
		if d == nil || uint64(d.Generation) < rr.GetGeneration() {
			reply.Wanted = append(reply.Wanted, rr.GetRangeId())
		}
	}
	return reply, nil
}

// explain serves an operator's query: what the planner would do, and why.
func (s *Service) explain(q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	if !s.replica.Leads() {
		return nil, s.replica.NotLeader()
	}
	if t := q.GetRequestedTransfer(); t != nil {
		s.reports.expectTransfer(s.cfg.Clock.Now(), ids.RangeID(t.RangeId), ids.NodeID(t.Node))
	}
	if q.GetQuotas() {
		return s.quotaList(q.GetTenantUsage()), nil
	}
	if q.GetRangeLimit() {
		return &pontoonpb.PlanReply{RangeLimit: rangeLimit(s.clusterOf(nil))}, nil
	}
	if q.GetRules() != nil {
		return s.ruleReport(q.Rules)
	}
	if q.GetAwaitNode() != 0 {
		return s.pending(q), nil
	}
	states := s.nodeStates() // a change is conditional on these, so they must not be newer than the forecast
	c := s.cluster()
	margin := balancer.Tolerance(c)
	out := &pontoonpb.PlanReply{Tolerance: uint32(margin.Nodes), FaultTolerance: overview.FaultTolerance(c), RangeLimit: rangeLimit(c)}
	now := *c
	c.Nodes = slices.Clone(c.Nodes)
	supposed, err := s.suppose(c, q)
	if err != nil {
		return nil, err
	}
	var unreplaced overview.Unreplaced
	if supposed {
		then := balancer.Outcome(c)
		unreplaced = overview.CountUnreplaced(&now, then, overview.Named(q.Suppose))
		out.FaultToleranceAfter = overview.ForecastTolerance(then)
		out.ToleranceAfter = out.FaultToleranceAfter.Nodes
		out.Lines = append(out.Lines, "now: "+margin.String(), "then, when all is moved: "+balancer.Tolerance(then).String())
		if q.GetSuppose().GetState() == pontoonpb.NodeState_NODE_LEAVING {
			out.Stuck = stuck(then, overview.Named(q.Suppose))
		}
		if len(out.Stuck) > 0 { // the nodes may be leaving already
			out.Shortfall = overview.Shortfall(nil, then)
		} else {
			out.Shortfall = overview.Shortfall(&now, then)
		}
	}
	s.claimMoving(c)
	switch {
	case q.GetRangeId() != 0:
		out.Lines = append(out.Lines, balancer.Explain(c, ids.RangeID(q.GetRangeId()))...)
		out.Lines = append(out.Lines, s.explainPins(c, ids.RangeID(q.GetRangeId()))...)
	case q.GetNode() != 0:
		out.Lines = append(out.Lines, balancer.ExplainNode(c, ids.NodeID(q.GetNode()))...)
	case !supposed:
		out.Lines = append(out.Lines, margin.String())
	}
	plan := balancer.MakePlan(c)
	s.reports.mu.Lock()
	plan = s.reports.ended.withHeld(plan)
	s.reports.mu.Unlock()
	for _, st := range plan.Steps {
		out.Steps = append(out.Steps, overview.StepToProto(st))
	}
	for _, r := range plan.Refusals {
		out.Refusals = append(out.Refusals, &pontoonpb.PlanStep{
			RangeId: uint64(r.Range), Node: uint64(r.Node), Scheduler: r.Scheduler, Reason: r.Reason,
		})
	}
	out.MoreRefusals = uint32(plan.Unlisted)
	s.describeNodes(c, out)
	for _, n := range out.Nodes {
		if n.Node != nil {
			n.Node.State = states[ids.NodeID(n.Node.Id)]
		}
	}
	s.putInWords(q, unreplaced, out)
	if supposed {
		out.Says = append(out.Says, overview.RuleWarnings(c)...)
	}
	return out, nil
}

func rangeLimit(c *balancer.Cluster) *pontoonpb.RangeLimit {
	limit := c.RangeLimit()
	return &pontoonpb.RangeLimit{Bytes: limit.Split, MergeBytes: limit.Merge, Automatic: c.Settings.OnDemand, Why: limit.Why}
}

// suppose applies to a snapshot the command that a query previews. It reports whether the query has such a command.
func (s *Service) suppose(c *balancer.Cluster, q *pontoonpb.PlanQuery) (bool, error) {
	set := q.GetSuppose()
	if len(set.GetOthers()) > 0 && balancer.NodeState(set.GetState()) < balancer.Leaving {
		return false, status.Error(codes.InvalidArgument, "pontoon: invalid request: only a removal can name several nodes")
	}
	for _, id := range overview.Named(set) {
		n := nodeOf(c, id)
		if n == nil {
			return false, rpctypes.ErrGRPCMemberNotFound
		}
		if n.State != balancer.Gone {
			n.State = balancer.NodeState(set.GetState())
		}
	}
	for _, r := range q.GetSupposeSettings() {
		if err := s.checkSetting(r); err != nil {
			return false, err
		}
		switch r.GetName() {
		case setting.Replication:
			c.Settings.FollowMembers = string(r.GetValue()) == setting.FollowMembers
		case setting.Balance:
			set, _ := SettingsOf(s.cfg.Balance, r.GetValue(), nil) // checked above
			now := &c.Settings
			now.Replicas, now.PlacementReplicas, now.SpreadBy, now.FreeMin = set.Replicas, set.PlacementReplicas, set.SpreadBy, set.FreeMin
		}
	}
	return IsPreview(q), nil
}

// stuckMax limits the result of stuck.
const stuckMax = 5

// stuck lists the replicas that the given nodes would still have at the end of a forecast, and what blocks their moves.
func stuck(then *balancer.Cluster, nodes []ids.NodeID) (out []*pontoonpb.PlanStep) {
	why := map[ids.RangeID]string{}
	for _, r := range balancer.MakePlan(then).Refusals {
		if r.Range == 0 && r.Scheduler != balancer.Decommission {
			continue // the forecast itself omits rebalancing
		}
		if why[r.Range] == "" || r.Scheduler == balancer.Decommission {
			why[r.Range] = r.Reason
		}
	}
	for i := range then.Ranges {
		d := then.Ranges[i].Desc
		for _, node := range nodes {
			if _, ok := d.On(node); ok && len(out) < stuckMax {
				out = append(out, &pontoonpb.PlanStep{RangeId: uint64(d.ID), Node: uint64(node), Reason: cmp.Or(why[d.ID], why[0])})
				break
			}
		}
	}
	return out
}

// withNodeNames returns a text with the names of nodes instead of their IDs.
func (s *Service) withNodeNames(text string) string {
	k := s.replica.Catalog()
	return nodenames.Replace(text, func(id ids.NodeID) string {
		n, _ := k.Node(id)
		return n.Name
	})
}

// describeNodes adds the nodes, the jobs and the steps in flight to a reply.
func (s *Service) describeNodes(c *balancer.Cluster, out *pontoonpb.PlanReply) {
	now := s.cfg.Clock.Now()
	k := s.replica.Catalog()
	records := k.Nodes()
	out.Unfinished = k.Unfinished()
	out.Jobs = s.runningJobs(c, k)
	if len(out.Unfinished) > 0 {
		out.UnfinishedWhy = s.withNodeNames(s.whyUnfinished())
	}
	out.AuditCopied = s.retirement.copiedNodes(s.cfg.Clock.Now())
	byNode := map[ids.NodeID]*pontoonpb.NodeStanding{}
	for i, n := range c.Nodes {
		st := &pontoonpb.NodeStanding{Live: n.Live, SilentMs: n.Silent.Milliseconds(), CapacityBytes: n.CapacityBytes, FreeBytes: n.FreeBytes}
		if i < len(records) && records[i].ID == n.ID {
			st.Node = catalog.NodeToProto(records[i])
		}
		byNode[n.ID] = st
		out.Nodes = append(out.Nodes, st)
	}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			if st := byNode[rep.Node]; st != nil {
				st.Replicas++
				st.Bytes += r.Bytes
				if r.Failed.On(rep.Node) {
					st.FailedRanges = append(st.FailedRanges, uint64(r.Desc.ID))
				}
			}
		}
		if st := byNode[r.Leader]; st != nil {
			st.Leaders++
			st.Writes += r.Writes
			st.Reads += r.Reads
		}
	}
	s.reports.mu.Lock()
	defer s.reports.mu.Unlock()
	for id, r := range s.reports.nodes {
		if st := byNode[id]; st != nil {
			st.Version = r.report.GetVersion()
			st.UsedCpus = r.report.GetUsedCpus()
			st.ResponseUs = s.reports.fitness.response[id].Microseconds()
			st.Slow = s.reports.fitness.slow(id)
		}
	}
	for id, d := range s.reports.doing {
		if id == d.step.Range {
			p := overview.StepToProto(d.step)
			p.SinceMs = (now - d.at).Round(time.Millisecond).Milliseconds()
			out.UnderWay = append(out.UnderWay, p)
		}
	}
}

// nodeStates returns the states in the catalog. The planner's differ for nodes that have not started.
func (s *Service) nodeStates() map[ids.NodeID]pontoonpb.NodeState {
	states := map[ids.NodeID]pontoonpb.NodeState{}
	for _, n := range s.replica.Catalog().Nodes() {
		states[n.ID] = n.State
	}
	return states
}
