package control

import (
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/steplog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// byOperator is the scheduler name in the steps of operators' jobs.
const byOperator = steplog.Operator

// jobSteps returns the next steps of the operators' jobs. Their ranges are marked busy for the plan that
// follows.
func (s *Service) jobSteps(c *balancer.Cluster) (steps []balancer.Step) {
	jobs := s.replica.Catalog().Jobs()
	s.reports.mu.Lock()
	last, repairsWait := s.reports.scatters, s.reports.plan != nil && s.reports.plan.Waiting > 0
	s.reports.mu.Unlock()
	scatters := map[uint64]*balancer.Plan{}
	take := func(r *balancer.Range, step *balancer.Step) {
		if step != nil && r.Busy == "" {
			step.Range, step.Generation, step.Scheduler = r.Desc.ID, r.Desc.Generation, byOperator
			steps = append(steps, *step)
		}
		claim(r)
	}
	for _, j := range jobs {
		r, step, over := jobStep(c, j, s.cfg.Wall.Agreed())
		if j.Kind == catalog.JobScatter {
			ranges, _ := rangesIn(c, j.Span())
			if repairsWait || slices.ContainsFunc(ranges, func(r *balancer.Range) bool { return losesVoter(c, r) }) {
				scatters[j.ID] = last[j.ID] // postpone it: repairs need the snapshot slots and these ranges
				continue
			}
			plan, done := scatter(c, ranges, last[j.ID])
			if scatters[j.ID], steps = plan, append(steps, plan.Steps...); done {
				over = "done"
			}
		}
		switch {
		case over != "":
			s.endJob(j.ID, over) // a half-done move is completed or cancelled like any other
		case j.Kind == catalog.JobMerge:
			left, right := rangeOf(c, j.Range), rangeOf(c, j.Other)
			left.Pinned, left.Kept, right.Pinned, right.Kept = true, true, true, true
			if r != nil && !(repairsWait && step != nil && step.Kind == balancer.AddLearner) {
				take(r, step)
				claim(right)
			}
		case r != nil:
			take(r, step)
		}
	}
	for r, node := range applyPins(c, jobs, s.cfg.Wall.Now()) {
		if step := returnLeader(c, r, node); step != nil {
			take(r, step)
		}
	}
	s.reports.mu.Lock()
	s.reports.scatters = scatters
	s.reports.mu.Unlock()
	return steps
}

// runningJobs returns the jobs to show. One that has ended stays in the catalog until the next plan removes it.
func (s *Service) runningJobs(c *balancer.Cluster, k *catalog.Catalog) (running []*pontoonpb.JobRecord) {
	for _, j := range k.Jobs() {
		if _, _, over := jobStep(c, j, s.cfg.Wall.Agreed()); over == "" {
			running = append(running, catalog.JobToProto(j))
		}
	}
	return running
}

// losesVoter reports whether a range has a voter that a repair or a decommission is going to replace.
func losesVoter(c *balancer.Cluster, r *balancer.Range) bool {
	return slices.ContainsFunc(r.Desc.Replicas, func(d ids.ReplicaDesc) bool { return !d.Learner && !c.Lasting(d.Node) })
}

// claim marks a range as busy, so that the planner leaves it alone while a job changes it.
func claim(r *balancer.Range) {
	if r.Pinned = true; r.Busy == "" {
		r.Busy = "an operator moves it"
	}
}

// claimMoving marks the ranges of a snapshot that jobs are changing as busy, as the next plan will.
func (s *Service) claimMoving(c *balancer.Cluster) {
	jobs := s.replica.Catalog().Jobs()
	s.reports.mu.Lock()
	scatters := s.reports.scatters
	s.reports.mu.Unlock()
	for _, j := range jobs {
		r, _, over := jobStep(c, j, s.cfg.Wall.Agreed())
		if over != "" {
			continue
		}
		if r != nil {
			claim(r)
		}
		if plan := scatters[j.ID]; plan != nil {
			ranges, _ := rangesIn(c, j.Span())
			for _, r := range ranges {
				if plan.Moves[r.Desc.ID] != nil {
					claim(r)
				}
			}
		}
	}
}

// jobStep returns the next step of a move or a merge, and its range. If a job has ended, over is the reason.
// agreed is the time, or zero if the nodes do not agree on it.
func jobStep(c *balancer.Cluster, j catalog.Job, agreed time.Time) (r *balancer.Range, step *balancer.Step, over string) {
	switch {
	case j.IsPin() && !agreed.IsZero() && !PinHolds(j, agreed):
		return nil, nil, "the pin has expired"
	case j.Kind == catalog.JobPinLeader && (nodeOf(c, j.To) == nil || nodeOf(c, j.To).State == balancer.Gone):
		return nil, nil, "the node has been removed"
	case pinsPlacement(j) && mergedAway(c, j):
		return nil, nil, "its range has been merged"
	case j.IsPin() || j.Kind == catalog.JobScatter:
		return nil, nil, ""
	}
	r = rangeOf(c, j.Range)
	switch {
	case r != nil && j.Kind == catalog.JobMerge:
		return mergeStep(c, r, rangeOf(c, j.Other))
	case r == nil || j.Kind != catalog.JobMove:
		return nil, nil, "the range no longer exists"
	}
	step, over = moveStep(c, r, j)
	if over == "" && !c.Lasting(j.To) {
		over = "the target node failed or is leaving"
	}
	if over == "" && !slices.Contains(r.CaughtUp, j.To) && c.Settings.Rules.Excludes(r.Desc, nodeOf(c, j.To).Labels) {
		over = "a placement rule excludes the target node"
	}
	if over == "" && r.Doing == nil && step != nil && step.Kind == balancer.AddLearner {
		to := *nodeOf(c, j.To)
		if losesVoter(c, r) { // the job must not wait for other copies, because it keeps the planner from repairing the range
			to.FreeBytes -= min(to.FreeBytes, to.Reserved)
		}
		if missingFor(c, r, &to) > 0 {
			over = "the range no longer fits on the target node"
		}
	}
	return r, step, over
}

// mergeStep is jobStep for a merge. While it returns no range, the planner repairs both and finishes their moves.
func mergeStep(c *balancer.Cluster, left, right *balancer.Range) (_ *balancer.Range, _ *balancer.Step, over string) {
	switch {
	case right == nil:
		return nil, nil, "the right range has been merged"
	case string(left.Desc.Span.End) != string(right.Desc.Span.Start):
		return nil, nil, "the ranges are no longer adjacent"
	case c.Settings.Rules.IsBoundary(right.Desc.Span.Start):
		return nil, nil, "a new placement rule separates the ranges"
	}
	if settled(left.Desc) && settled(right.Desc) && slices.Equal(votersOf(left.Desc), votersOf(right.Desc)) {
		down := func(id ids.NodeID) bool { n := nodeOf(c, id); return n == nil || !n.Live }
		if right.Busy != "" || slices.ContainsFunc(votersOf(left.Desc), down) { // a merge needs every replica
			return nil, nil, ""
		}
		return left, &balancer.Step{
			Kind: balancer.Merge, Other: right.Desc.ID, OtherGeneration: right.Desc.Generation, Reason: "an operator merges them",
		}, ""
	}
	plan, err := align(c, left, right)
	switch {
	case err != nil:
		return nil, nil, "the right range cannot move to the nodes of the left one"
	case plan != nil && len(plan.Steps) > 0:
		return right, &plan.Steps[0], ""
	case plan != nil && len(plan.Arriving) > 0:
		return right, nil, ""
	}
	return nil, nil, ""
}

// align plans the move of a range to the nodes of its left neighbour. The plan is nil if there is nothing to move yet.
func align(c *balancer.Cluster, left, right *balancer.Range) (*balancer.Plan, error) {
	to, id := votersOf(left.Desc), right.Desc.ID
	if !settled(left.Desc) || slices.Equal(to, votersOf(right.Desc)) {
		return nil, nil
	}
	move := &balancer.Move{To: to, Scheduler: byOperator, Reason: "prepares a merge that an operator has requested"}
	plan := planAlone(c, []*balancer.Range{right}, map[ids.RangeID]*balancer.Move{id: move}, false)
	if plan.Moves[id] == nil && settled(right.Desc) {
		return nil, refused("range %d cannot move to the nodes of range %d: one of them is drained, leaving or too full, or the "+
			"range would be less fault tolerant there; see pontoon range explain %[2]d", id, left.Desc.ID)
	}
	return plan, nil
}

// scatter spreads the given ranges evenly, by balancing them as if the cluster had no others. last is its previous
// plan, or nil. It marks the ranges as busy unless it is done.
func scatter(c *balancer.Cluster, ranges []*balancer.Range, last *balancer.Plan) (plan *balancer.Plan, done bool) {
	var moves map[ids.RangeID]*balancer.Move
	if last != nil {
		moves = last.Moves
	}
	plan = planAlone(c, ranges, moves, true)
	for i := range plan.Steps {
		if step := &plan.Steps[i]; step.Scheduler == balancer.Replicas {
			step.Scheduler, step.Reason = byOperator, "an operator scatters the ranges of a prefix"
		}
	}
	// An empty plan may also mean "not yet": a range that was just split off has neither a known leader nor a size.
	pending := func(r *balancer.Range) bool { return r.Busy != "" || r.Leader == 0 || plan.Moves[r.Desc.ID] != nil }
	if len(plan.Steps) == 0 && !plan.AwaitsSizes && !slices.ContainsFunc(ranges, pending) {
		return plan, true
	}
	for _, r := range ranges {
		claim(r)
	}
	return plan, false
}

// planAlone makes a plan for some ranges, with all safety rules of the planner. It carries out the given moves and
// repairs, and with balance it also evens out the replicas of these ranges.
func planAlone(c *balancer.Cluster, ranges []*balancer.Range, moves map[ids.RangeID]*balancer.Move, balance bool) *balancer.Plan {
	part := *c
	part.Ranges, part.Moves = make([]balancer.Range, len(ranges)), moves
	for i, r := range ranges {
		part.Ranges[i] = *r
		part.Ranges[i].Pinned = false // a newer command overrides an older pin
		part.Ranges[i].Scattered = true
	}
	paused := map[string]bool{}
	maps.Copy(paused, c.Settings.Paused)
	paused[balancer.Hot], paused[balancer.Leaders], paused[balancer.MergeRanges] = true, true, true
	paused[balancer.Replicas], paused[balancer.Finish], part.Settings.Paused = !balance, false, paused
	return balancer.MakePlan(&part)
}

// countPending fills in, for each scatter job, how many ranges it has yet to move.
func (s *reports) countPending(jobs []*pontoonpb.JobRecord) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range jobs {
		if plan := s.scatters[j.GetId()]; plan != nil {
			j.Pending = uint32(len(plan.Moves))
		}
	}
}

func rangeOf(c *balancer.Cluster, id ids.RangeID) *balancer.Range {
	if i := slices.IndexFunc(c.Ranges, func(r balancer.Range) bool { return r.Desc.ID == id }); i >= 0 {
		return &c.Ranges[i]
	}
	return nil
}

func nodeOf(c *balancer.Cluster, id ids.NodeID) *balancer.Node {
	if i := slices.IndexFunc(c.Nodes, func(n balancer.Node) bool { return n.ID == id }); i >= 0 {
		return &c.Nodes[i]
	}
	return nil
}

// settled reports whether no replica of a range is being added or removed.
func settled(d *ids.Descriptor) bool {
	return !slices.ContainsFunc(d.Replicas, func(r ids.ReplicaDesc) bool { return r.Learner || r.Leaving })
}

// votersOf returns the sorted nodes of a range's voters.
func votersOf(d *ids.Descriptor) (nodes []ids.NodeID) {
	for _, r := range d.Replicas {
		if !r.Learner && !r.Leaving {
			nodes = append(nodes, r.Node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// moveStep returns the next step of a move, based on the range's descriptor. If the move has ended, over is the reason.
func moveStep(c *balancer.Cluster, r *balancer.Range, j catalog.Job) (step *balancer.Step, over string) {
	at, there := r.Desc.On(j.To)
	_, still := r.Desc.On(j.From)
	reason := "an operator moves the replica"
	switch {
	case there && !at.Learner && !still:
		return nil, "done"
	case !still:
		return nil, "the replica to move no longer exists"
	case !there:
		return &balancer.Step{Kind: balancer.AddLearner, Node: j.To, Reason: reason}, ""
	case slices.ContainsFunc(r.Desc.Replicas, func(d ids.ReplicaDesc) bool { return d.Leaving }):
		return nil, ""
	case there && !at.Learner && r.Desc.Voters() > 2: // a range with one voter keeps both the old and the new one for a while
		return nil, "the node now has another replica of the range"
	case r.Leader == j.From && !at.Learner:
		return &balancer.Step{Kind: balancer.TransferLeader, Node: j.To, Reason: reason}, ""
	case r.Leader == j.From && r.Desc.Voters() > 1:
		if target := c.TransferTarget(r); target != 0 {
			return &balancer.Step{Kind: balancer.TransferLeader, Node: target, Reason: reason}, ""
		}
		return nil, ""
	case r.Leader == j.From:
		return &balancer.Step{Kind: balancer.Promote, Node: j.To, Reason: reason}, ""
	case !at.Learner:
		return &balancer.Step{Kind: balancer.RemoveReplica, Remove: j.From, Reason: reason}, ""
	case slices.Contains(r.CaughtUp, j.To):
		return &balancer.Step{Kind: balancer.Promote, Node: j.To, Remove: j.From, Reason: reason}, ""
	}
	return nil, ""
}

func (s *Service) endJob(id uint64, why string) {
	s.log.Info("job ended", zap.Uint64("job", id), zap.String("why", why))
	s.replica.Propose(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_EndJob{EndJob: &pontoonpb.EndJob{Id: id}}},
		func(catalog.Result) {})
}
