package steplog

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Manual returns the splits and merges between two snapshots that no step explains. An operator's command sends them
// straight to the range's leader. The snapshots' ranges are in key order. failed has the ranges whose step returned an
// error meanwhile, which may have taken effect nevertheless.
func (l *Log) Manual(before, after []balancer.Range, failed map[ids.RangeID]bool) (found []Done) {
	for len(before) > 0 && len(after) > 0 {
		was, is := &before[0], &after[0]
		if was.Desc.ID != is.Desc.ID {
			if bytes.Compare(was.Desc.Span.Start, is.Desc.Span.Start) < 0 {
				before = before[1:]
			} else {
				after = after[1:]
			}
			continue
		}
		before, after = before[1:], after[1:]
		if was.Desc == is.Desc || is.Desc.ID == ids.PlacementRange || resizing(was) || resizing(is) || failed[is.Desc.ID] {
			continue
		}
		step := balancer.Step{Range: is.Desc.ID, Scheduler: Operator}
		if created := l.unrecorded(kindSplit, after, was.Desc.Span); len(created) > 0 {
			step.Kind, step.Reason = balancer.Split, "requested by a command such as range split or presplit"
			found = append(found, Done{Step: step, Created: created})
		}
		for _, absorbed := range l.unrecorded(kindMerge, before, is.Desc.Span) {
			step.Kind, step.Other, step.Reason = balancer.Merge, absorbed, "requested by a command such as range merge"
			found = append(found, Done{Step: step})
		}
	}
	return found
}

// resizing reports whether a step that splits or merges the range is in flight.
func resizing(r *balancer.Range) bool {
	return r.Doing != nil && (r.Doing.Kind == balancer.Split || r.Doing.Kind == balancer.Merge)
}

// createdMax limits the ranges that one change names.
const createdMax = 64

// unrecorded returns the leading ranges that start within a span, unless a change of the given kind accounts for them.
func (l *Log) unrecorded(k kind, ranges []balancer.Range, span ids.Span) (out []ids.RangeID) {
	for i := 0; i < min(len(ranges), createdMax) && span.Contains(ranges[i].Desc.Span.Start); i++ {
		id := ranges[i].Desc.ID
		if !slices.ContainsFunc(l.Changes, func(c change) bool { return c.Kind == k && slices.Contains(c.Others, id) }) {
			out = append(out, id)
		}
	}
	return out
}
