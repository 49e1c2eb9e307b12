package balancer

import (
	"fmt"
	"maps"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/inventory"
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
// rebalance or merge. The nodes' free space follows the steps, so it stops where the data does not fit. A range that has to be
// halved to fit is represented by the pieces that have moved least.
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
	most := smallPerLimit * (len(c.Ranges) + 1) // also for pieces
	set.StepsMax, set.MovesPerNode, set.MovesTotal = most, most, 0
	f := forecast{Cluster: &after, before: slices.Clone(c.Ranges), onDisk: diskSizes(c), nodes: map[ids.NodeID]*Node{}, at: map[ids.RangeID]int{}}
	f.completeSteps()
	var (
		steps   []Step
		planner Planner
	)
	for range forecastPlans {
		plan := planner.Plan(&after)
		var halved []ids.RangeID
		for _, i := range slices.Sorted(maps.Keys(planner.survey.halves)) {
			halved = append(halved, planner.ranges[i].Desc.ID)
		}
		if len(plan.Steps)+len(halved) == 0 {
			break
		}
		for _, s := range plan.Steps {
			f.apply(f.at[s.Range], s)
		}
		for _, id := range halved {
			f.halve(f.at[id])
		}
		steps, after.Moves = append(steps, plan.Steps...), plan.Moves
	}
	f.joinPieces(len(c.Ranges))
	return &after, steps
}

// forecast is a cluster that steps change at once.
type forecast struct {
	*Cluster
	// before has the ranges with their first IDs and nodes, from which onDisk estimates how well they compress.
	before []Range
	onDisk func(*Range) uint64
	nodes  map[ids.NodeID]*Node
	at     map[ids.RangeID]int
}

// completeSteps indexes the cluster, and completes the copies and steps in flight.
func (f *forecast) completeSteps() {
	for i := range f.Nodes {
		f.nodes[f.Nodes[i].ID], f.Nodes[i].Reserved = &f.Nodes[i], 0
	}
	for i := range f.Ranges {
		r := &f.Ranges[i]
		f.at[r.Desc.ID] = i
		for _, rep := range r.Desc.Replicas {
			if rep.Learner && !slices.Contains(r.CaughtUp, rep.Node) {
				r.CaughtUp = append(slices.Clone(r.CaughtUp), rep.Node)
				f.nodes[rep.Node].store(r, f.onDisk(r), +1)
			}
		}
		if r.Doing != nil {
			f.apply(i, *r.Doing)
		}
		r.Busy, r.Doing = "", nil
	}
}

func (f *forecast) apply(i int, s Step) {
	r := &f.Ranges[i]
	desc, bytes := r.Desc, f.onDisk(&f.before[i])
	if r.applyStep(s); r.Desc != desc && s.Kind == AddLearner {
		f.nodes[s.Node].store(r, bytes, +1)
	} else if r.Desc != desc {
		f.nodes[s.Remove].store(r, bytes, -1)
	}
}

// halve appends a range with the keys of range i and half of its data, under an ID that no cluster has allocated.
func (f *forecast) halve(i int) {
	r, id := &f.Ranges[i], 1<<62+ids.RangeID(len(f.Ranges))
	r.Bytes, r.History = r.Bytes/2, r.History/2
	r.StoredBytes /= 2
	r.DeletionBytes /= 2
	f.before[i].StoredBytes = r.StoredBytes
	f.before[i].Bytes, f.at[id] = r.Bytes, len(f.Ranges)
	piece := *r
	piece.Desc = withID(r.Desc, id)
	f.before, f.Ranges = append(f.before, f.before[i]), append(f.Ranges, piece)
}

// joinPieces leaves only the first count ranges. Callers compare them with the real ones, and look for what has not moved.
func (f *forecast) joinPieces(count int) {
	for i := count; i < len(f.Ranges); i++ {
		id, piece := f.before[i].Desc.ID, f.Ranges[i]
		switch r := &f.Ranges[f.at[id]]; {
		case piece.Desc.Generation < r.Desc.Generation:
			piece.Desc = withID(piece.Desc, id)
			*r = piece
		case piece.Desc.Generation == r.Desc.Generation:
			r.Bytes, r.History = r.Bytes+piece.Bytes, r.History+piece.History
			r.StoredBytes += piece.StoredBytes
			r.DeletionBytes += piece.DeletionBytes
		}
	}
	f.Ranges = f.Ranges[:count]
}

func withID(d *ids.Descriptor, id ids.RangeID) *ids.Descriptor {
	other := *d
	other.ID = id
	return &other
}

// store adds a replica with some data to a node of a forecast, or removes it if sign is -1. The node may be nil.
func (n *Node) store(r *Range, dataBytes uint64, sign int64) {
	if n == nil || n.CapacityBytes == 0 {
		return
	}
	bytes, reserve := sign*int64(dataBytes), sign*int64(n.DeletionReserve(r))
	n.FreeBytes = uint64(max(int64(n.FreeBytes)-bytes-reserve, 0))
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
