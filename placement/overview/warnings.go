package overview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// kindNearlyFull is the kind of the warning about disk usage.
const kindNearlyFull = "disk-nearly-full"

// nearlyFullPercent leaves time to react before a node stops receiving replicas, by default at 90%.
const nearlyFullPercent = 85

// diskUsage returns the used fraction of a node's disk, or of its quota if that is less. It is -1 if unknown.
func diskUsage(n *balancer.Node) float64 {
	if n.CapacityBytes == 0 {
		return -1
	}
	return float64(n.CapacityBytes-min(n.FreeBytes, n.CapacityBytes)) / float64(n.CapacityBytes)
}

// nearlyFull reports whether node i gets a warning. A full node has a problem instead.
func (s *State) nearlyFull(i int) bool {
	n := &s.Cluster.Nodes[i]
	used := diskUsage(n)
	return counts(n) && !s.Nodes[i].Report.GetFull() &&
		(used >= nearlyFullPercent/100.0 || used > 1-s.Cluster.Settings.Effective().FreeMin)
}

// warnings returns what needs attention although the cluster is healthy.
func (s *State) warnings() []*pontoonpb.Problem {
	var disks []string
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; s.nearlyFull(i) {
			disks = append(disks, fmt.Sprintf("%s %.0f%%", s.name(n.ID), 100*diskUsage(n)))
		}
	}
	if len(disks) == 0 {
		return nil
	}
	if more := len(disks) - diskNamed; more > 0 {
		disks = append(disks[:diskNamed], fmt.Sprintf("and %d more", more))
	}
	return []*pontoonpb.Problem{{
		Kind: kindNearlyFull,
		Text: fmt.Sprintf("disk nearly full: %s (above %.4g%%, a node receives no new replicas)",
			strings.Join(disks, ", "), 100*(1-s.Cluster.Settings.Effective().FreeMin)),
		Remedy: "free disk space, increase the disk size or --quota-backend-bytes, or add nodes",
	}}
}

// full returns the problem of a full node, with the ranges that reject puts because of it.
func (s *State) full(n *balancer.Node) *pontoonpb.Problem {
	const grow = "increase its disk size or --quota-backend-bytes"
	m, total := &pontoonpb.Problem{Node: uint64(n.ID)}, 0
	stuck := s.Plan != nil && slices.ContainsFunc(s.Plan.Refusals, func(r balancer.Refusal) bool {
		return r.Scheduler == balancer.Repair && r.Node == n.ID && r.Range == 0
	})
	for i := range s.Cluster.Ranges {
		d := s.Cluster.Ranges[i].Desc
		if _, ok := d.On(n.ID); !ok || d.ID == ids.PlacementRange {
			continue
		}
		if total++; total <= rangesNamed {
			m.Ranges = append(m.Ranges, uint64(d.ID))
		}
		stuck = stuck || !s.hasSpareNode(d)
	}
	if total == 0 {
		m.Text, m.Remedy = s.name(n.ID)+" is full, but no range with data has a replica on it", "free disk space, or "+grow
		return m
	}
	m.RangesTotal, m.Severe = uint32(total), true
	m.Text = fmt.Sprintf("%s is full, so %s with a replica on it cannot accept more data: %s",
		s.name(n.ID), humanize.GroupedCount(total, "range"), some(m.Ranges, total))
	m.Remedy = "compact and defragment, delete unneeded keys, or " + grow
	if stuck {
		m.Remedy = "some replicas cannot leave it: add a node that their placement rule and failure domains allow; or " + m.Remedy
	}
	return m
}

// hasSpareNode reports whether a node that lacks a range has space, and is allowed by the range's rule.
func (s *State) hasSpareNode(d *ids.Descriptor) bool {
	rule, freeMin := s.Cluster.Settings.Rules.Of(d), s.Cluster.Settings.Effective().FreeMin
	for i := range s.Cluster.Nodes {
		n := &s.Cluster.Nodes[i]
		if r, has := d.On(n.ID); (!has || r.Learner) && n.Live && n.State == balancer.Up && !ids.IsLearner(n.Labels) &&
			!n.ShortOfSpace(freeMin) && (rule == nil || rule.Allows(n.Labels)) {
			return true
		}
	}
	return false
}
