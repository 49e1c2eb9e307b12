package overview

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/keynames"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// have returns the verb for a number of things.
func have(n int) string {
	if n == 1 {
		return "has"
	}
	return "have"
}

// some lists the first few ids of ranges, of which there are total.
func some(ranges []uint64, total int) string {
	const most = 10
	var parts []string
	for _, id := range ranges[:min(most, len(ranges))] {
		parts = append(parts, strconv.FormatUint(id, 10))
	}
	if total > len(parts) {
		parts = append(parts, "…")
	}
	return strings.Join(parts, ", ")
}

// listed joins names with commas, and the last one with "and".
func listed(names []string) string {
	if len(names) < 2 {
		return strings.Join(names, "")
	}
	names = slices.Clone(names)
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

// What returns the keys of a range in words.
func What(d *ids.Descriptor) string {
	if d.ID == ids.PlacementRange {
		return keynames.Range(ids.Span{})
	}
	return keynames.Range(d.Span)
}

// StepText returns in words what a step does.
func (s *State) StepText(p *pontoonpb.PlanStep) string {
	node, remove := s.name(ids.NodeID(p.Node)), s.name(ids.NodeID(p.Remove))
	switch p.Kind {
	case balancer.Split.String():
		return fmt.Sprintf("range %d is cut at %s", p.RangeId, ids.KeyString(p.Key))
	case balancer.Merge.String():
		return fmt.Sprintf("range %d absorbs range %d", p.RangeId, p.Other)
	case balancer.AddLearner.String():
		return fmt.Sprintf("range %d gets a replica on %s", p.RangeId, node)
	case balancer.Promote.String():
		if p.Remove != 0 {
			return fmt.Sprintf("the replica of range %d on %s takes the place of that on %s", p.RangeId,
				node, remove)
		}
		return fmt.Sprintf("the replica of range %d on %s gets a vote", p.RangeId, node)
	case balancer.RemoveReplica.String():
		return fmt.Sprintf("range %d gives up its replica on %s", p.RangeId, remove)
	case balancer.TransferLeader.String():
		return fmt.Sprintf("%s is to lead range %d", node, p.RangeId)
	}
	return fmt.Sprintf("range %d: %s", p.RangeId, p.Kind)
}
