package control

import (
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// reservations has the copies that one node's reported free space may not reflect. A copy counts from its step until
// the node's second report after it has ended, because the first one may have been measured earlier.
type reservations struct {
	copies map[ids.RangeID]reservation
	bytes  uint64
}

type reservation struct {
	bytes uint64
	// reportsLeft counts down once the copy has ended. It is 0 while the copy is in flight.
	reportsLeft int
}

// inherited stands for the copies that the previous placement leader may have started or completed unnoticed.
const inherited ids.RangeID = 0

// set reserves space for a copy in flight.
func (r *reservations) set(id ids.RangeID, bytes uint64) {
	if r.copies == nil {
		r.copies = map[ids.RangeID]reservation{}
	}
	r.bytes += bytes - r.copies[id].bytes
	r.copies[id] = reservation{bytes: bytes}
}

// endAll marks all copies as ended.
func (r *reservations) endAll() {
	for id, c := range r.copies {
		if c.reportsLeft == 0 {
			r.copies[id] = reservation{bytes: c.bytes, reportsLeft: 2}
		}
	}
}

// reported releases the copies that a new report of the node reflects.
func (r *reservations) reported() {
	for id, c := range r.copies {
		switch {
		case c.reportsLeft == 1:
			r.bytes -= c.bytes
			delete(r.copies, id)
		case c.reportsLeft > 1:
			c.reportsLeft--
			r.copies[id] = c
		}
	}
}

// followCopies updates the reservations from a snapshot of all ranges, and adds the new ones to its nodes.
func (s *reports) followCopies(c *balancer.Cluster) {
	set, total := c.Settings.Effective(), uint64(0)
	size := func(r *balancer.Range) uint64 {
		if r.Unmeasured && r.Leader == 0 {
			return max(r.Bytes, set.SplitBytes) // a leader would at least report its size on disk
		}
		return r.Stored()
	}
	inFlight, largest := map[ids.NodeID][]*balancer.Range{}, set.SplitBytes
	for i := range c.Ranges {
		r := &c.Ranges[i]
		total, largest = total+size(r), max(largest, size(r))
		if r.Doing != nil && r.Doing.Kind == balancer.AddLearner {
			inFlight[r.Doing.Node] = append(inFlight[r.Doing.Node], r)
		}
		for _, rep := range r.Desc.Replicas {
			if rep.Learner && !slices.Contains(r.CaughtUp, rep.Node) {
				inFlight[rep.Node] = append(inFlight[rep.Node], r)
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range c.Nodes {
		n := &c.Nodes[i]
		if st := s.nodes[n.ID]; st != nil {
			if !st.reserved.followed() {
				st.reserved.set(inherited, uint64(b2i(s.plan == nil))*min(total, uint64(set.MovesPerNode)*largest))
			}
			st.reserved.endAll()
			for _, r := range inFlight[n.ID] {
				st.reserved.set(r.Desc.ID, size(r)+n.DeletionReserve(r))
			}
			n.Reserved = max(n.Reserved, st.reserved.bytes)
		}
	}
}

// followed reports whether followCopies has seen the node, so that its reservations are complete.
func (r *reservations) followed() bool { return r.copies != nil }

// reserveLocked reserves the space that a step needs, or returns why it cannot be sent yet. Plans, their continuations
// and operators' jobs do not see each other's steps, but all pass here. A rejected step is planned again.
func (s *reports) reserveLocked(step balancer.Step, set *balancer.Settings) (refusal string) {
	if step.Kind != balancer.AddLearner || step.Range == ids.PlacementRange {
		return ""
	}
	n, r := s.nodes[step.Node], s.ranges[step.Range]
	if n == nil || r == nil || r.resized || !n.reserved.followed() {
		return "waiting: the range's size or the target's free space has not been reported yet"
	}
	target := balancer.Node{CapacityBytes: n.report.GetCapacityBytes(), DiskBytes: n.report.GetDiskBytes()}
	bytes := target.SpaceFor(&balancer.Range{
		Bytes: r.report.GetBytes(), Unmeasured: r.report.GetUnmeasured(),
		StoredBytes: r.report.GetStoredBytes(), DeletionBytes: r.report.GetDeletionBytes(),
	})
	needed := n.reserved.bytes + bytes
	if n.report.GetFull() || float64(needed) > space.Room(n.report.GetCapacityBytes(), n.report.GetFreeBytes(), set.FreeMin) {
		return "waiting: the target has too little disk space beside its other copies"
	}
	n.reserved.set(step.Range, bytes)
	return ""
}

// missingFor returns the free space that a node lacks for an operator's move of a range, or 0.
func missingFor(c *balancer.Cluster, r *balancer.Range, to *balancer.Node) uint64 {
	return uint64(max(float64(to.SpaceFor(r))-space.Room(to.CapacityBytes, to.FreeBytes, c.Settings.Effective().FreeMin), 0))
}
