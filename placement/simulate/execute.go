package simulate

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/cost"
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
	s.result.count(step, s.cluster.Now-epoch)
	switch step.Kind {
	case balancer.TransferLeader:
		r.Leader, r.LeaderSince = step.Node, s.cluster.Now
		return
	case balancer.Split:
		for i, key := range slices.Backward(append([][]byte{step.Key}, step.MoreKeys...)) {
			s.split(r, key, i+2)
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
		if slices.Contains(r.CaughtUp, step.Remove) {
			s.hold(step.Remove, r, -1)
		}
		r.CaughtUp = slices.DeleteFunc(slices.Clone(r.CaughtUp), func(n ids.NodeID) bool { return n == step.Remove })
	}
	if step.Kind == balancer.AddLearner {
		if step.Scheduler == balancer.Replicas || step.Scheduler == balancer.Hot {
			s.moves[step.Range]++
			s.result.MostMoves = max(s.result.MostMoves, int(s.moves[step.Range]))
		}
		r.Busy = "a snapshot"
		s.node(step.Node).Incoming++
		s.send(r, step.Node)
	}
}

// send sends a snapshot of a range. It arrives when the links of both nodes have had time for it and for the
// snapshots before it.
func (s *simulation) send(r *balancer.Range, to ids.NodeID) {
	id, from := r.Desc.ID, r.Leader
	out, in := s.nodes[from], s.nodes[to]
	begin := max(s.cluster.Now, out.sending, in.taking)
	end := begin + time.Duration(float64(r.Bytes)/float64(s.Bandwidth)*float64(time.Second))
	out.sending, in.taking = end, end
	s.later(end+snapshotLatency, func() { s.arrive(id, from, to) })
}

func (s *simulation) arrive(id ids.RangeID, from, to ids.NodeID) {
	r := s.find(id)
	switch {
	case s.node(to).Live && s.node(from).Live:
		r.CaughtUp = append(slices.Clone(r.CaughtUp), to)
		s.hold(to, r, 1)
		s.result.MovedBytes += float64(r.Bytes)
	case s.node(to).Live && s.node(r.Leader).Live:
		s.send(r, to) // from the new leader
		return
	}
	r.Busy = ""
	s.node(to).Incoming--
}

// split splits off the last of so many equal pieces.
func (s *simulation) split(r *balancer.Range, key []byte, pieces int) {
	left, right := *r.Desc, *r.Desc
	left.Span.End, right.Span.Start = key, key
	left.Generation, right.Generation, right.ID = left.Generation+1, 1, s.nextRange
	s.nextRange++
	for _, n := range r.CaughtUp {
		s.hold(n, r, -1)
	}
	r.SplitAt, r.Division = s.cluster.Now, nil
	other := *r
	other.Bytes, other.Writes, other.Reads = r.Bytes/uint64(pieces), r.Writes/float64(pieces), r.Reads/float64(pieces)
	r.Bytes, r.Writes, r.Reads = r.Bytes-other.Bytes, r.Writes-other.Writes, r.Reads-other.Reads
	r.Desc, other.Desc = &left, &right
	for _, half := range []*balancer.Range{r, &other} {
		s.propose(half)
		for _, n := range r.CaughtUp {
			s.hold(n, half, 1)
		}
	}
	s.born = append(s.born, other)
	s.moves = append(s.moves, 0)
}

func (s *simulation) merge(r, other *balancer.Range) {
	d := *r.Desc
	d.Span.End, d.Generation = other.Desc.Span.End, d.Generation+1
	for _, n := range r.CaughtUp {
		s.hold(n, r, -1)
		s.hold(n, other, -1)
	}
	r.Desc, r.ChangedAt = &d, s.cluster.Now
	r.Bytes, r.Writes, r.Reads = r.Bytes+other.Bytes, r.Writes+other.Writes, r.Reads+other.Reads
	for _, n := range r.CaughtUp {
		s.hold(n, r, 1)
	}
	other.Desc, s.swept = nil, true
}

// propose proposes a key to split at, as the leader of a large or busy range does.
func (s *simulation) propose(r *balancer.Range) {
	set := s.cluster.Settings
	def(&set.SplitBytes, 256<<20)
	r.SplitKey = nil
	if r.Bytes > set.SplitBytes || set.SplitLoad > 0 && r.Writes+r.Reads > set.SplitLoad && !r.HotKey {
		r.SplitKey = middle(r.Desc.Span)
	}
}

// sampleKeys proposes the divisions that a plan asks for. No request of the model crosses a key.
func (s *simulation) sampleKeys(plan *balancer.Plan) {
	for id, pieces := range plan.Divide {
		r := s.find(id)
		r.Division = &cost.Division{}
		for rest := r.Desc.Span; pieces > 1; pieces-- {
			rest.Start = middle(rest)
			r.Division.Keys = append(r.Division.Keys, rest.Start)
		}
	}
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
	if s.moves == nil {
		s.moves = make([]uint8, s.nextRange)
	}
}

func (s *simulation) find(id ids.RangeID) *balancer.Range {
	if at := s.at[id]; at >= 0 && s.cluster.Ranges[at].Desc != nil {
		return &s.cluster.Ranges[at]
	}
	return nil
}

func (s *simulation) node(id ids.NodeID) *balancer.Node { return &s.cluster.Nodes[s.nodes[id].place] }

// hold counts a replica that a node gets (1) or loses (-1).
func (s *simulation) hold(id ids.NodeID, r *balancer.Range, sign int) {
	n, b := s.nodes[id], s.node(id)
	if r.Desc.ID == ids.PlacementRange {
		return
	}
	n.replicas += sign
	n.bytes += float64(sign) * float64(r.Bytes)
	b.FreeBytes = b.CapacityBytes - min(b.CapacityBytes, uint64(max(n.bytes+n.foreign, 0)))
}
