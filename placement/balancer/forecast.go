package balancer

import (
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Apply returns the descriptor after a step that changes replicas, as the range itself computes it. replica is the ID
// for a new replica. The error is why the range would reject the step.
func (s Step) Apply(d *ids.Descriptor, replica ids.ReplicaID) (*ids.Descriptor, error) {
	if d.ID != s.Range || d.Generation != s.Generation {
		return nil, fmt.Errorf("%v is no longer at generation %d", d, s.Generation)
	}
	after := &ids.Descriptor{ID: d.ID, Span: d.Span, Generation: d.Generation + 1, Replicas: make([]ids.ReplicaDesc, 0, len(d.Replicas)+1)}
	added, removed := false, s.Remove == 0
	for _, r := range d.Replicas {
		switch {
		case r.Node == s.Remove && r.Node != s.Node:
			removed = true
			continue
		case r.Node == s.Node && s.Kind == Promote && r.Learner:
			r.Learner, added = false, true
		}
		after.Replicas = append(after.Replicas, r)
	}
	switch _, there := d.On(s.Node); {
	case s.Kind == AddLearner && !there && s.Node != 0:
		after.Replicas = append(after.Replicas, ids.ReplicaDesc{Node: s.Node, Replica: replica, Learner: true})
	case s.Kind == Promote && added && removed:
	case s.Kind == RemoveReplica && s.Remove != 0 && removed:
	default:
		return nil, fmt.Errorf("%v does not have the replicas that this step requires: %v", d, s)
	}
	return after, nil
}

// forecastPlans bounds the rounds of a forecast. A replica needs three rounds to move.
const forecastPlans = 100

// Forecast returns the cluster after all steps of repair, drain, decommission and spread, and those steps. It does not
// rebalance, split or merge.
//
// A dry run changes a copy of the cluster as the operator's command would. It then compares the Tolerance
// before with that of the forecast.
func Forecast(c *Cluster) (*Cluster, []Step) {
	after := *c
	after.Ranges, after.Moves = slices.Clone(c.Ranges), nil
	set := &after.Settings
	set.Paused = maps.Clone(set.Paused)
	if set.Paused == nil {
		set.Paused = map[string]bool{}
	}
	for _, name := range []string{SplitRanges, Replicas, Hot, Leaders, MergeRanges} {
		set.Paused[name] = true
	}
	set.StepsMax, set.MovesPerNode, set.MovesTotal = len(c.Ranges)+1, len(c.Ranges)+1, 0
	at := make(map[ids.RangeID]int, len(c.Ranges))
	for i := range after.Ranges {
		r := &after.Ranges[i]
		at[r.Desc.ID] = i
		if r.Doing != nil {
			r.applyStep(*r.Doing)
		}
		r.Busy, r.Doing = "", nil
		for _, rep := range r.Desc.Replicas {
			if rep.Learner && !slices.Contains(r.CaughtUp, rep.Node) {
				r.CaughtUp = append(slices.Clone(r.CaughtUp), rep.Node)
			}
		}
	}
	var (
		steps   []Step
		planner Planner
	)
	for range forecastPlans {
		plan := planner.Plan(&after)
		if len(plan.Steps) == 0 {
			break
		}
		for _, s := range plan.Steps {
			after.Ranges[at[s.Range]].applyStep(s)
		}
		steps = append(steps, plan.Steps...)
	}
	return &after, steps
}

// Outcome returns the cluster of a Forecast that ignores temporary obstacles: a paused scheduler, an election, a
// lagging replica or a joint configuration. They only delay a command's effect, which a preview must still show.
func Outcome(c *Cluster) *Cluster {
	live := map[ids.NodeID]bool{}
	for i := range c.Nodes {
		live[c.Nodes[i].ID] = c.Nodes[i].Live && c.Nodes[i].State != Gone
	}
	calm := *c
	calm.Settings.Paused, calm.Ranges = nil, slices.Clone(c.Ranges)
	for i := range calm.Ranges {
		r, d := &calm.Ranges[i], *c.Ranges[i].Desc
		works := func(n ids.NodeID) bool { return live[n] && !r.Failed.On(n) }
		if spare, _ := Spare(&d, works); spare >= 0 {
			d.Replicas = slices.DeleteFunc(slices.Clone(d.Replicas), func(rep ids.ReplicaDesc) bool { return rep.Leaving })
		}
		r.Desc, r.CaughtUp = &d, nil
		for _, rep := range d.Replicas {
			r.CaughtUp = append(r.CaughtUp, rep.Node)
			if _, ok := d.On(r.Leader); !(ok && works(r.Leader)) && !rep.Learner {
				r.Leader = rep.Node
			}
		}
	}
	after, _ := Forecast(&calm)
	return after
}

// applyStep applies a step at once.
func (r *Range) applyStep(s Step) {
	if s.Kind == TransferLeader {
		r.Leader = s.Node
		return
	}
	// Ids of replicas are never reused in a range, and neither are generations.
	d, err := s.Apply(r.Desc, ids.ReplicaID(1<<32+uint64(r.Desc.Generation)))
	if err != nil {
		return
	}
	r.Desc = d
	r.Failed = slices.DeleteFunc(slices.Clone(r.Failed), func(f inventory.Failure) bool { return f.Node == s.Remove })
	if s.Kind == AddLearner {
		r.CaughtUp = append(slices.Clone(r.CaughtUp), s.Node)
	}
}
