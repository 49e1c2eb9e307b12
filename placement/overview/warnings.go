package overview

import (
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/placement/balancer"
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
