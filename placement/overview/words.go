package overview

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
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

func listed(names []string) string { return english.WordSeries(names, "and") }

// impactAfter has, by kind, the words in a problem's text that introduce what it affects. The impact is no field of
// pontoonpb.Problem because it names keys, which a node of 0.4.0 would forward to viewers unredacted.
var impactAfter = map[string]string{
	problem.NoLeader.Name: ": ", problem.NoQuorum.Name: ": ", problem.Leaderless.Name: ": ", problem.NodeSilent.Name: ": ", problem.NoMargin.Name: ": ", problem.LinkBroken.Name: ": ",
	problem.NodeFull.Name: ", so ", problem.NodeSlow.Name: "; ",
}

// Parts splits a problem's text into what happened, why, and what it affects. The last two may be empty.
func Parts(p *pontoonpb.Problem) (what, cause, impact string) {
	what = p.Text
	if p.Kind == problem.NodeSilent.Name || p.Kind == problem.LinkBroken.Name || p.Kind == problem.NodeNotStarted.Name { // see explainLink
		what, cause, _ = strings.Cut(what, " (")
		cause = strings.TrimSuffix(cause, ")")
	}
	if words, ok := impactAfter[p.Kind]; ok {
		what, impact, _ = strings.Cut(what, words)
	}
	return what, cause, impact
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
