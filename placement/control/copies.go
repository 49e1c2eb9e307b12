package control

import (
	"maps"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// copyIdle is how long a copy may transfer nothing before it no longer holds up leader transfers. It is forgotten
// once it has not been reported for as long.
const copyIdle = time.Minute

// copies follows the bytes that leaders report of their snapshots and the catch-up after them. A large range takes
// minutes to copy, so its age says nothing about a copy.
type copies map[ids.RangeID]*rangeCopies

// rangeCopies has the copies of one range. It outlasts changes of the leader, each of which restarts them.
type rangeCopies struct {
	to      map[ids.NodeID]copyProgress
	heardAt time.Duration
	movedAt time.Duration // when any of them last transferred bytes
	evicted ids.NodeID    // the unfit leader that was allowed to restart them, or 0
}

type copyProgress struct {
	done, most uint64
	// advancedAt is when most last rose. So a copy that keeps starting over counts as stalled.
	advancedAt time.Duration
}

// take records the copies in a node's report.
func (c *copies) take(now time.Duration, reported []*pontoonpb.SnapshotProgress) {
	if *c == nil {
		*c = copies{}
	}
	for _, s := range reported {
		id, node := ids.RangeID(s.GetRangeId()), ids.NodeID(s.GetTo())
		r := (*c)[id]
		if r == nil {
			r = &rangeCopies{to: map[ids.NodeID]copyProgress{}}
			(*c)[id] = r
		}
		r.heardAt = now
		p := r.to[node]
		if s.GetDoneBytes() != p.done {
			p.done, r.movedAt = s.GetDoneBytes(), now
		}
		if p.done > p.most {
			p.most, p.advancedAt = p.done, now
		}
		r.to[node] = p
	}
}

// advancedAt returns when the copy of a range to a node last got further than before, or 0.
func (c copies) advancedAt(id ids.RangeID, to ids.NodeID) time.Duration {
	if r := c[id]; r != nil {
		return r.to[to].advancedAt
	}
	return 0
}

// markStaged estimates the disk space that each node has taken for the snapshots of its voters. An attempt that was interrupted
// keeps its files for a while, so the furthest one counts.
func (c copies) markStaged(cluster *balancer.Cluster) {
	if len(c) == 0 {
		return
	}
	for i := range cluster.Ranges {
		r := &cluster.Ranges[i]
		copied := c[r.Desc.ID]
		if copied == nil || r.Bytes == 0 {
			continue
		}
		for _, rep := range r.Desc.Replicas {
			if n := nodeOf(cluster, rep.Node); n != nil && !rep.Learner {
				share := min(float64(copied.to[rep.Node].most)/float64(r.Bytes), 1)
				n.StagedBytes += uint64(share * float64(r.Stored()))
			}
		}
	}
}

// markCopies makes a snapshot of the cluster measure the timeouts of copies from their last progress. The planner
// regards a learner as stalled some time after its range's last change, and replaces a voter that stays missing.
func (s *reports) markCopies(c *balancer.Cluster) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.copies, func(_ ids.RangeID, r *rangeCopies) bool { return c.Now-r.heardAt > copyIdle })
	if len(s.copies) == 0 {
		return
	}
	for i := range c.Ranges {
		r := &c.Ranges[i]
		for _, rep := range r.Desc.Replicas {
			if rep.Learner {
				r.ChangedAt = max(r.ChangedAt, s.copies.advancedAt(r.Desc.ID, rep.Node))
			}
		}
		for j, f := range r.Failed {
			if at := s.copies.advancedAt(r.Desc.ID, f.Node); at > 0 && !f.Stopped {
				r.Failed[j].For = min(f.For, max(c.Now-at, 0))
			}
		}
	}
}

// deferTransfers removes the leader transfers that should wait for a copy, because the next leader would start it over.
// A drain does not wait. Nor does the eviction of an unfit leader, whose clients suffer meanwhile, but only once per copy:
// on overloaded machines, the work of sending may make each leader slow in turn.
func (s *reports) deferTransfers(c *balancer.Cluster, steps []balancer.Step) []balancer.Step {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(steps), func(step balancer.Step) bool {
		copied, r := s.copies[step.Range], s.ranges[step.Range]
		if step.Kind != balancer.TransferLeader || copied == nil || c.Now-copied.movedAt > copyIdle || r == nil || s.nodes[r.leader] == nil {
			return false
		}
		leader := nodeOf(c, r.leader)
		ofRange := func(p *pontoonpb.SnapshotProgress) bool { return ids.RangeID(p.GetRangeId()) == step.Range }
		switch {
		case leader == nil || leader.State != balancer.Up || !slices.ContainsFunc(s.nodes[r.leader].report.GetSnapshots(), ofRange):
			return false
		case leader.Unfit != "" && (copied.evicted == 0 || copied.evicted == leader.ID):
			copied.evicted = leader.ID
			return false
		}
		s.ended.setHeld(step, "waiting: a new leader would restart the copy in flight")
		return true
	})
}
