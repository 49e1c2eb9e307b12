package control

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/retry"
	"github.com/pontoon-kv/pontoon/placement/internal/steplog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

const (
	// stepTimeout limits the duration of one step. Each further key of a split adds a fifth.
	stepTimeout = 15 * time.Second
	// describedWithin is how long the directory may take to show the result of a step.
	describedWithin = 2 * time.Second
	// heldMax limits outcomes.held.
	heldMax = 100
)

// outcomes remembers the steps that have just ended.
type outcomes struct {
	// done has the last change of each range's replicas, and when it ended. Until the directory shows it, the step
	// counts as in flight. Otherwise it would be sent again, and its snapshot would not count against the limits.
	done map[ids.RangeID]*doing
	// failed ranges wait for the next plan, so that errors do not speed up retries.
	failed map[ids.RangeID]bool
	// retries has the backoff of failed steps, which outlasts plans.
	retries retry.Log
	// copying has the steps whose learners have yet to catch up.
	copying map[copyKey]doing
	// held has the steps since the last plan that were not sent, because their copies might not fit, they would
	// restart a copy, or they belong to a job that is backing off.
	held []balancer.Refusal
}

// expire forgets old failures and results. It is called for each plan.
func (o *outcomes) expire(now time.Duration) {
	maps.DeleteFunc(o.done, func(_ ids.RangeID, d *doing) bool { return now-d.at >= describedWithin })
	clear(o.failed)
	o.retries.Expire(now)
	o.held = nil
}

// setHeld records why a step was not sent. An empty reason means that it was.
func (o *outcomes) setHeld(step balancer.Step, reason string) {
	o.held = slices.DeleteFunc(o.held, func(r balancer.Refusal) bool { return r.Range == step.Range })
	if reason != "" && len(o.held) < heldMax {
		o.held = append(o.held, balancer.Refusal{Scheduler: step.Scheduler, Range: step.Range, Node: step.Node, Reason: reason})
	}
}

// withHeld returns a plan, which may be nil, as operators should see it: with the held steps among its refusals.
func (o *outcomes) withHeld(plan *balancer.Plan) *balancer.Plan {
	if plan == nil || len(o.held) == 0 {
		return plan
	}
	shown := *plan
	shown.Refusals = slices.Concat(o.held, plan.Refusals)
	return &shown
}

// underWayLocked returns the step that is in flight for a range, or nil. mu must be held.
func (s *reports) underWayLocked(now time.Duration, d *ids.Descriptor) *balancer.Step {
	if do := s.doing[d.ID]; do != nil {
		return &do.step
	}
	if do := s.ended.done[d.ID]; do != nil && do.step.Generation >= d.Generation && now-do.at < describedWithin {
		return &do.step
	}
	return nil
}

// advance sends the next steps of the last plan's moves, as far as the newest reports allow.
func (s *Service) advance(ctx context.Context, planner *balancer.Planner) {
	st := &s.reports
	st.mu.Lock()
	plan := st.plan
	st.mu.Unlock()
	if plan == nil || len(plan.Active) == 0 || !s.replica.Leads() {
		return
	}
	k := s.replica.Catalog()
	dir, jobs := k.Directory(), k.Jobs()
	ranges := make([]*ids.Descriptor, 0, len(plan.Active))
	for _, id := range plan.Active {
		if d := dir.Get(id); d != nil {
			ranges = append(ranges, d)
		}
	}
	c := s.clusterOf(ranges)
	st.mu.Lock()
	held := maps.Clone(st.ended.failed)
	st.mu.Unlock()
	for _, j := range jobs {
		held[j.Range] = held[j.Range] || !j.IsPin()
	}
	for i := range c.Ranges {
		if r := &c.Ranges[i]; held[r.Desc.ID] {
			r.Busy = "waiting for the next plan"
		}
	}
	s.execute(ctx, st.deferTransfers(c, planner.Advance(c, plan)), c.Settings.Effective())
}

// execute sends steps to the leaders of their ranges. It skips those for which a leader's node has enough steps in
// flight, and copies that might not fit: they are planned again.
func (s *Service) execute(ctx context.Context, steps []balancer.Step, set balancer.Settings) {
	if len(steps) == 0 {
		return
	}
	now, st := s.cfg.Clock.Now(), &s.reports
	st.mu.Lock()
	defer st.mu.Unlock()
	leaderOf := func(id ids.RangeID) ids.NodeID {
		if r := st.ranges[id]; r != nil {
			return r.leader
		}
		return 0
	}
	inFlight := map[ids.NodeID]int{}
	for id := range st.doing {
		inFlight[leaderOf(id)]++
	}
	for _, step := range steps {
		node := leaderOf(step.Range)
		if st.doing[step.Range] != nil || st.doing[step.Other] != nil || inFlight[node] >= balancer.StepsPerNode {
			continue
		}
		refusal := ""
		if step.Scheduler == byOperator { // the planner has checked the backoff of its own steps
			refusal = st.ended.retries.Wait(step.Range, retryKey(step), now)
		}
		if refusal == "" {
			refusal = st.reserveLocked(step, &set)
		}
		if st.ended.setHeld(step, refusal); refusal != "" {
			continue
		}
		inFlight[node]++
		st.doing[step.Range] = &doing{step, now}
		if step.Other != 0 {
			st.doing[step.Other] = &doing{step, now}
		}
		sent := st.sentLocked(step)
		s.steps.Go(func() { s.runStep(ctx, sent, now) })
	}
}

// runStep executes a step and records its outcome.
func (s *Service) runStep(ctx context.Context, sent steplog.Done, began time.Duration) {
	step := sent.Step
	ctx, cancel := context.WithTimeout(ctx, stepTimeout+time.Duration(len(step.MoreKeys))*stepTimeout/5)
	defer cancel()
	st := &s.reports
	ds, err := s.executeOne(ctx, step)
	now, wall := s.cfg.Clock.Now(), s.cfg.Wall.Now()
	if err != nil {
		s.log.Info("failed to execute a rebalancing step", zap.Stringer("step", step), zap.Error(err))
	} else {
		s.log.Info("balance", zap.Stringer("step", step))
		changed := []ids.RangeID{step.Range}
		for _, d := range ds {
			changed = append(changed, d.ID)
			if step.Kind == balancer.Split && d.ID != step.Range {
				sent.Created = append(sent.Created, d.ID)
			}
		}
		if step.Kind != balancer.TransferLeader {
			st.note(now, step.Kind == balancer.Split, changed...)
		}
		st.executed(began, step)
	}
	if err != nil { // the plan shows it as the reason for the backoff
		err = errors.New(s.withNodeNames(causeOf(err)))
	}
	st.mu.Lock()
	defer st.mu.Unlock()
	delete(st.doing, step.Range)
	delete(st.doing, step.Other)
	st.ended.recordAttempt(now, step, err)
	if err == nil {
		s.recordLocked(wall, sent)
	}
	switch r := st.ranges[step.Range]; {
	case err != nil:
		st.calm, st.ended.failed[step.Range] = now+planEvery, true
	case step.Kind == balancer.TransferLeader:
		if r != nil {
			st.setLeaderLocked(r, step.Node, now) // the node's report will say the same, later
		}
	case step.Kind != balancer.Split && step.Kind != balancer.Merge:
		st.ended.done[step.Range] = &doing{step, now}
	}
}

func (s *Service) executeOne(ctx context.Context, step balancer.Step) ([]*ids.Descriptor, error) {
	if step.Range != ids.PlacementRange {
		d := s.replica.Catalog().Range(step.Range)
		return s.cfg.Executor.Execute(ctx, step, d)
	}
	if step.Kind == balancer.TransferLeader {
		return nil, s.replica.TransferTo(ctx, step.Node)
	}
	return nil, s.replica.ChangeReplicas(ctx, ReplicaRequest(step))
}
