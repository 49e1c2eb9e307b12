package overview

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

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

// What describes the keys of a range for operators.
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
		return fmt.Sprintf("split range %d at %s", p.RangeId, ids.KeyString(p.Key))
	case balancer.Merge.String():
		return fmt.Sprintf("merge range %d with range %d", p.RangeId, p.Other)
	case balancer.AddLearner.String():
		return fmt.Sprintf("add a replica of range %d on %s", p.RangeId, node)
	case balancer.Promote.String():
		if p.Remove != 0 {
			return fmt.Sprintf("promote the replica of range %d on %s, replacing the one on %s", p.RangeId,
				node, remove)
		}
		return fmt.Sprintf("promote the replica of range %d on %s to voter", p.RangeId, node)
	case balancer.RemoveReplica.String():
		return fmt.Sprintf("remove the replica of range %d from %s", p.RangeId, remove)
	case balancer.TransferLeader.String():
		return fmt.Sprintf("make %s the leader of range %d", node, p.RangeId)
	}
	return fmt.Sprintf("range %d: %s", p.RangeId, p.Kind)
}
