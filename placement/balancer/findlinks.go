package balancer

import (
	"bytes"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// effectiveLinks returns Links, without the links if an operator has fixed the size of ranges.
func (c *Cluster) effectiveLinks() link.Findings {
	found := c.Links
	if !c.Settings.OnDemand {
		found.Links = nil
	}
	return found
}

// ReviewLinks sets Links from a Finder's samples. The cluster must have all ranges, in key order. now is the wall-clock
// time, because links outlive a placement leader.
func (c *Cluster) ReviewLinks(f *link.Finder, now time.Time) {
	if f.Idle() {
		c.Links = link.Findings{At: now}
		return
	}
	set := c.Settings.withDefaults()
	ranges := make([]link.Range, 0, len(c.Ranges))
	covered := ids.UserSpace.Start
	for i := range c.Ranges {
		r := &c.Ranges[i]
		if r.Desc.ID == ids.PlacementRange || !ids.UserSpace.Covers(r.Desc.Span) {
			continue
		}
		if !bytes.Equal(r.Desc.Span.Start, covered) {
			break
		}
		covered = r.Desc.Span.End
		// Cuts follow a change of the range with a delay. A range that is barely large may get none for a long time.
		lacksCuts := r.liveBytes() > 2*set.SplitBytes && len(r.Cuts) == 0
		ranges = append(ranges, link.Range{
			ID: r.Desc.ID, Span: r.Desc.Span, Bytes: r.Bytes, LiveBytes: r.liveBytes(), Cuts: r.Cuts, Middle: r.SplitKey,
			Small:    r.Bytes <= set.SplitBytes,
			Unknown:  r.Unmeasured || lacksCuts,
			Fixed:    r.Kept || set.Rules.IsBoundary(r.Desc.Span.Start),
			Division: r.Division,
		})
	}
	if !bytes.Equal(covered, ids.UserSpace.End) { // the directory has only one half of a split, and a link would lose the other
		c.Links.At = now
		return
	}
	c.Links = f.Review(now, ranges, uint64(mergeShare*float64(set.linkedRangeBytes())))
}
