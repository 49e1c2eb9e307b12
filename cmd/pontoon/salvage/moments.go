package salvage

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/cluster/recovery"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// differentMoments returns evidence that the directories are from different moments, or "". A rewind drops acknowledged
// writes, so the evidence must be impossible after crashes, of any nodes at any times.
func (v *survivors) differentMoments() string {
	for _, c := range v.copies {
		if c.reused > 0 {
			return fmt.Sprintf("a log in %s goes back to revision %d", c.dir, c.reused)
		}
	}
	var found []*recovery.Replica
	for _, c := range v.copies {
		found = append(found, c.found...)
	}
	for _, r := range groups(recovery.NewPlan(found)) {
		if c := v.rolledBackQuorum(r); c != nil {
			return fmt.Sprintf("%s is older than another node remembers it", c.dir)
		}
		if c := v.lostCommit(r); c != nil {
			return fmt.Sprintf("most replicas of range %d lack writes that are committed in %s", r.ID, c.dir)
		}
	}
	if p := v.plan.Placement; p != nil {
		if count := v.count(p); count.Whole() && v.newest() > max(v.catalog.Counters().Revision, 1) {
			return fmt.Sprintf("revision %d is ahead of the sequencer", v.newest())
		}
	}
	return ""
}

// groups returns the ranges of a plan, and its placement group.
func groups(p *recovery.Plan) []*recovery.Range {
	if p.Placement == nil {
		return p.Ranges
	}
	return append(slices.Clip(p.Ranges), p.Placement)
}

// current reports whether a node's directory has everything that the node has acknowledged.
func (v *survivors) current(node ids.NodeID) bool { return v.trusted(node) && !v.on(node).rolledBack }

// reliable reports whether a node is current, and has not followed an old copy.
func (v *survivors) reliable(node ids.NodeID) bool { return v.current(node) && !v.on(node).misled }

// compareMarks finds out whether the directory was rolled back, as the nodes do when they connect, and whom it
// has misled since.
func (c *copied) compareMarks(all []*copied) {
	self := c.origin.Node
	c.rolledBack, c.imagedIn = c.marks.Refused(), c.marks.LastStart()
	for _, other := range all {
		if c.behind(other) {
			c.rolledBack, c.imagedIn = true, min(c.imagedIn, c.marks.CopiedIn(self, other.marks))
		}
	}
	if c.rolledBack && c.refutedIn > 0 {
		c.imagedIn = min(c.imagedIn, c.refutedIn-1)
	}
	for _, other := range all {
		if c.misleads(other, c.imagedIn) {
			other.misled = true
		}
	}
}

// marksCount reports whether the directory's marks can show a rollback. Those of an incomplete one always lag.
func (c *copied) marksCount() bool { return !c.unpaired && len(c.damage) == 0 }

// behind reports whether the directory is older than another one remembers.
func (c *copied) behind(other *copied) bool {
	return c.marksCount() && c.marks.Behind(c.origin.Node, c.origin.Disks[c.origin.Node], other.marks)
}

// misleads reports whether another node has accepted a start of this one that followed the given incarnation.
func (c *copied) misleads(other *copied, imagedIn uint64) bool {
	return c.marksCount() && !c.behind(other) && c.marks.CopiedIn(c.origin.Node, other.marks) > imagedIn
}

// rolledBackQuorum returns a directory that was rolled back, unless every quorum of a range has a current one that was
// not misled.
func (v *survivors) rolledBackQuorum(r *recovery.Range) *copied {
	d := r.Newest.Desc
	if r.VotersLeft(d, v.reliable) >= (d.Voters()+1)/2 {
		return nil
	}
	for _, c := range v.copies {
		if _, member := d.On(c.origin.Node); member && c.rolledBack {
			return c
		}
	}
	return nil
}

// lostCommit returns a directory that has applied an entry which a majority of the voters lacks. The entry may have been
// committed in the previous configuration, but its majorities overlap with those of this one.
func (v *survivors) lostCommit(r *recovery.Range) *copied {
	for _, ahead := range r.Replicas {
		lack := 0
		for _, o := range r.Replicas {
			if v.current(o.Node) && slices.Contains(ahead.Voters, uint64(o.ID)) && o.Last.Index < ahead.Applied {
				lack++
			}
		}
		if len(ahead.Outgoing) == 0 && lack > len(ahead.Voters)/2 {
			return v.on(ahead.Node)
		}
	}
	return nil
}

// newest returns the revision of the newest write in any directory.
func (v *survivors) newest() (rev ids.Revision) {
	for _, r := range v.plan.Ranges {
		for _, o := range r.Replicas {
			rev = max(rev, o.MaxRevision)
		}
	}
	return rev
}
