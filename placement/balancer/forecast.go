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
// rebalance, split or merge. The nodes' free space follows the steps, so it stops where the data does not fit.
//
// A dry run changes a copy of the cluster as the operator's command would. It then compares the Tolerance
// before with that of the forecast.
func Forecast(c *Cluster) (*Cluster, []Step) {
	after := *c
	after.Nodes, after.Ranges, after.Moves, after.forecast = slices.Clone(c.Nodes), slices.Clone(c.Ranges), nil, true
	set := &after.Settings
	set.Paused = maps.Clone(set.Paused)
	if set.Paused == nil {
		set.Paused = map[string]bool{}
	}
	for _, name := range []string{SplitRanges, Replicas, Hot, Leaders, MergeRanges} {
		set.Paused[name] = true
	}
	set.StepsMax, set.MovesPerNode, set.MovesTotal = len(c.Ranges)+1, len(c.Ranges)+1, 0
	nodes, onDisk := make(map[ids.NodeID]*Node, len(c.Nodes)), diskSizes(c)
	for i := range after.Nodes {
		nodes[c.Nodes[i].ID], after.Nodes[i].Reserved = &after.Nodes[i], 0
	}
	apply := func(i int, s Step) {
		r := &after.Ranges[i]
		before, bytes := r.Desc, int64(onDisk(&c.Ranges[i]))
		if r.applyStep(s); r.Desc != before && s.Kind == AddLearner {
			nodes[s.Node].store(bytes)
		} else if r.Desc != before {
			nodes[s.Remove].store(-bytes)
		}
	}
	at := make(map[ids.RangeID]int, len(c.Ranges))
	for i := range after.Ranges {
		r := &after.Ranges[i]
		at[r.Desc.ID] = i
		for _, rep := range r.Desc.Replicas {
			if rep.Learner && !slices.Contains(r.CaughtUp, rep.Node) {
				r.CaughtUp = append(slices.Clone(r.CaughtUp), rep.Node)
				nodes[rep.Node].store(int64(onDisk(r)))
			}
		}
		if r.Doing != nil {
			apply(i, *r.Doing)
		}
		r.Busy, r.Doing = "", nil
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
			apply(at[s.Range], s)
		}
		steps, after.Moves = append(steps, plan.Steps...), plan.Moves
	}
	return &after, steps
}

// store adds data to a node of a forecast, or removes it if bytes is negative. The node may be nil.
func (n *Node) store(bytes int64) {
	if n == nil || n.CapacityBytes == 0 {
		return
	}
	n.FreeBytes = uint64(max(int64(n.FreeBytes)-bytes, 0))
	n.Full = n.Full && n.freeBeyond(freeAfterFull) < 0
	if n.DataBytes > 0 {
		n.DataBytes = uint64(max(int64(n.DataBytes)+bytes, 0))
	}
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
			if !rep.Learner || slices.Contains(c.Ranges[i].CaughtUp, rep.Node) { // other learners have yet to take their space
				r.CaughtUp = append(r.CaughtUp, rep.Node)
			}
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
