package placement

import (
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// byOperator stands for the scheduler in the steps of jobs.
const byOperator = "operator"

// jobSteps returns the next steps of the operators' jobs. Their ranges are marked busy for the plan that
// follows.
func (s *Service) jobSteps(c *balancer.Cluster) (steps []balancer.Step) {
	s.mu.Lock()
	jobs := s.mu.catalog.Jobs()
	s.mu.Unlock()
	for _, j := range jobs {
		r, step, over := jobStep(c, j)
		switch {
		case over != "":
			s.endJob(j.ID, over)
			continue // a half-done move is completed or cancelled like any other
		case step != nil && r.Busy == "":
			step.Range, step.Generation, step.Scheduler = r.Desc.ID, r.Desc.Generation, byOperator
			steps = append(steps, *step)
		}
		if r.Pinned = true; r.Busy == "" {
			r.Busy = "an operator moves it"
		}
	}
	return steps
}

// jobStep returns the next step of a job, and its range. If there is no next step, over is the reason.
func jobStep(c *balancer.Cluster, j catalog.Job) (r *balancer.Range, step *balancer.Step, over string) {
	i := slices.IndexFunc(c.Ranges, func(r balancer.Range) bool { return r.Desc.ID == j.Range })
	if i < 0 || j.Kind != catalog.JobMove {
		return nil, nil, "the range no longer exists"
	}
	r = &c.Ranges[i]
	step, over = moveStep(c, r, j)
	if over == "" && !c.Lasting(j.To) {
		over = "the target node failed or is leaving"
	}
	return r, step, over
}

// moveStep returns the next step of a move, given the descriptor. If there is no next step, over is the
// reason.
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
	case there && !at.Learner && r.Desc.Voters() > 2: // if it has one voter, both vote for a while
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
	s.proposeAsync(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_EndJob{EndJob: &pontoonpb.EndJob{Id: id}}},
		func(catalog.Result) {})
}
