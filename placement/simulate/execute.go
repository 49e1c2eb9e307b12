package simulate

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// snapshotLatency is the duration of a snapshot without the time for its bytes.
const snapshotLatency = 200 * time.Millisecond

// execute executes as many steps as the placement leader would have in flight for each node.
func (s *simulation) execute(steps []balancer.Step) {
	started := map[ids.NodeID]int{}
	for _, step := range steps {
		leader := s.find(step.Range).Leader
		if started[leader]++; started[leader] <= balancer.StepsPerNode {
			s.do(step)
			if s.observe != nil {
				s.observe(step)
			}
		}
	}
}

// do executes a step. All steps but snapshots are complete before the next ones are planned.
func (s *simulation) do(step balancer.Step) {
	r := s.find(step.Range)
	if r == nil || r.Desc.Generation != step.Generation {
		// The simulated cluster does not change between a plan and its steps, so this is a bug.
		panic(fmt.Sprintf("planned for a range that is not there: %v", step))
	}
	s.result.count(step, s.elapsed())
	switch step.Kind {
	case balancer.TransferLeader:
		r.Leader, r.LeaderSince = step.Node, s.cluster.Now
		return
	case balancer.Split:
		for _, key := range slices.Backward(append([][]byte{step.Key}, step.MoreKeys...)) {
			s.split(r, key)
		}
		return
	case balancer.Merge:
		s.merge(r, s.find(step.Other))
		return
	}
	d, err := step.Apply(r.Desc, ids.ReplicaID(1<<32+uint64(r.Desc.Generation)))
	if err != nil {
		panic(err)
	}
	r.Desc, r.ChangedAt = d, s.cluster.Now
	if step.Remove != 0 {
		r.CaughtUp = slices.DeleteFunc(slices.Clone(r.CaughtUp), func(n ids.NodeID) bool { return n == step.Remove })
	}
	if step.Kind == balancer.AddLearner {
		if step.Scheduler == balancer.Replicas || step.Scheduler == balancer.Hot {
			s.moves[step.Range]++
			s.result.MostMoves = max(s.result.MostMoves, s.moves[step.Range])
		}
		r.Busy = "a snapshot"
		s.node(step.Node).Incoming++
		s.send(r, step.Node, step.Scheduler)
	}
}

// send sends a snapshot of a range. It arrives when the links of both nodes have had time for it and for the
// snapshots before it.
func (s *simulation) send(r *balancer.Range, to ids.NodeID, scheduler string) {
	id, from := r.Desc.ID, r.Leader
	out, in := s.nodes[from], s.nodes[to]
	begin := max(s.cluster.Now, out.sending, in.taking)
	end := begin + time.Duration(float64(r.Bytes)/float64(s.Bandwidth)*float64(time.Second))
	out.sending, in.taking = end, end
	s.later(end+snapshotLatency, func() { s.arrive(id, from, to, scheduler) })
}

func (s *simulation) arrive(id ids.RangeID, from, to ids.NodeID, scheduler string) {
	r := s.find(id)
	switch {
	case s.node(to).Live && s.node(from).Live:
		r.CaughtUp = append(slices.Clone(r.CaughtUp), to)
		s.result.Activity.countCopy(scheduler, float64(r.Bytes))
		s.result.MovedBytes += float64(r.Bytes)
	case s.node(to).Live && r.Leader != 0:
		s.send(r, to, scheduler) // from the new leader
		return
	}
	r.Busy = ""
	s.node(to).Incoming--
}

// split splits off the keys from key on.
func (s *simulation) split(r *balancer.Range, key []byte) {
	left, right := *r.Desc, *r.Desc
	left.Span.End, left.Generation = key, left.Generation+1
	right.Span.Start, right.Generation, right.ID, right.Kept = key, 1, s.nextRange, false
	s.nextRange++
	below, above := s.shardOf(r).split(key)
	s.shards[left.ID] = below
	s.shards = append(s.shards, above)
	r.SplitAt, r.Division = s.cluster.Now, nil
	other := *r
	r.Desc, other.Desc, other.Kept, other.ChangedAt = &left, &right, false, 0
	below.reportSize(r)
	above.reportSize(&other)
	s.born = append(s.born, other)
}

func (s *simulation) merge(r, other *balancer.Range) {
	d := *r.Desc
	d.Span.End, d.Generation = other.Desc.Span.End, d.Generation+1
	s.shards[d.ID], s.shards[other.Desc.ID] = s.shardOf(r).merge(s.shardOf(other)), nil
	r.Desc, r.ChangedAt = &d, s.cluster.Now
	s.shardOf(r).reportSize(r)
	other.Desc, s.swept = nil, true
}

// sortRanges sorts them by key after splits and merges.
func (s *simulation) sortRanges() {
	if len(s.born) == 0 && !s.swept {
		return
	}
	slices.SortFunc(s.born, func(a, b balancer.Range) int { return bytes.Compare(a.Desc.Span.Start, b.Desc.Span.Start) })
	old := s.cluster.Ranges
	all := make([]balancer.Range, 0, len(old)+len(s.born))
	for i := range old {
		r := &old[i]
		if r.Desc == nil {
			continue
		}
		for len(s.born) > 0 && bytes.Compare(s.born[0].Desc.Span.Start, r.Desc.Span.Start) < 0 {
			all, s.born = append(all, s.born[0]), s.born[1:]
		}
		all = append(all, *r)
	}
	s.cluster.Ranges, s.born, s.swept = append(all, s.born...), nil, false
	s.index()
}

// index records the position of each range.
func (s *simulation) index() {
	s.at = slices.Grow(s.at[:0], int(s.nextRange))[:s.nextRange]
	for i := range s.at {
		s.at[i] = -1
	}
	for i := range s.cluster.Ranges {
		s.at[s.cluster.Ranges[i].Desc.ID] = int32(i)
	}
}

func (s *simulation) find(id ids.RangeID) *balancer.Range {
	if at := s.at[id]; at >= 0 && s.cluster.Ranges[at].Desc != nil {
		return &s.cluster.Ranges[at]
	}
	return nil
}

func (s *simulation) node(id ids.NodeID) *balancer.Node { return &s.cluster.Nodes[s.nodes[id].place] }

func (s *simulation) shardOf(r *balancer.Range) *shard { return s.shards[r.Desc.ID] }
