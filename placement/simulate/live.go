package simulate

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// ParseFor reads a scenario that begins with a snapshot of a real cluster. The snapshot has the nodes, ranges,
// settings and rules, and the scenario adds rules and events. The text may be empty.
func ParseFor(live *balancer.Cluster, raw []byte) (*Scenario, error) {
	s, err := decode(raw)
	if err != nil {
		return nil, err
	}
	if s.Nodes != nil || s.Prefixes != nil || s.Data != nil || s.Ranges != (RangeGroup{}) || !reflect.ValueOf(s.Settings).IsZero() {
		return nil, errors.New("nodes, ranges, data and settings come from the live cluster: remove them from the scenario")
	}
	c := *live
	c.Ranges = slices.Clone(live.Ranges)
	slices.SortStableFunc(c.Ranges, func(a, b balancer.Range) int { return bytes.Compare(startOf(a.Desc), startOf(b.Desc)) })
	known := map[ids.NodeID]bool{}
	for i := range c.Nodes {
		known[c.Nodes[i].ID] = true
	}
	if len(c.Ranges) < 3 {
		return nil, errors.New("the cluster lists too few ranges: try again")
	}
	for _, r := range c.Ranges {
		if slices.ContainsFunc(r.Desc.Replicas, func(rep ids.ReplicaDesc) bool { return !known[rep.Node] }) {
			return nil, fmt.Errorf("range %d has a replica on an unknown node: try again", r.Desc.ID)
		}
	}
	s.live, s.Ranges.Count = &c, len(c.Ranges)
	def(&s.About, "the live cluster")
	return s, s.complete()
}

// startOf returns the key by which a range is sorted. The placement group comes first.
func startOf(d *ids.Descriptor) []byte {
	if d.ID == ids.PlacementRange {
		return nil
	}
	return d.Span.Start
}

// adopt begins with a snapshot of a real cluster. Copies and replacements in progress count as complete.
func (s *simulation) adopt(live *balancer.Cluster) {
	s.cluster.Settings, s.cluster.Nodes, s.cluster.Trends = live.Settings, slices.Clone(live.Nodes), live.Trends
	s.cluster.Links = live.Links // the model has no samples of the real writes, so they stay as they are
	for i := range s.cluster.Nodes {
		n := &s.cluster.Nodes[i]
		def(&n.CapacityBytes, defaultCapacity)
		def(&n.CPUs, defaultCPUs)
		s.nodes[n.ID] = &node{place: i, failedAt: epoch - n.Silent}
	}
	for _, r := range live.Ranges {
		d := *r.Desc
		d.Span.Start = startOf(&d)
		d.Replicas = slices.DeleteFunc(slices.Clone(d.Replicas), func(rep ids.ReplicaDesc) bool { return rep.Leaving })
		r.Desc, r.CaughtUp, r.SplitAt = &d, nil, epoch
		for _, rep := range d.Replicas {
			r.CaughtUp = append(r.CaughtUp, rep.Node)
		}
		if !slices.Contains(r.CaughtUp, r.Leader) {
			r.Leader = 0
		}
		s.cluster.Ranges, s.nextRange = append(s.cluster.Ranges, r), max(s.nextRange, d.ID+1)
	}
	s.index()
	s.elect()
}

// adoptDisks accounts for the disk space of a real cluster that its replicas do not explain.
func (s *simulation) adoptDisks(live *balancer.Cluster) {
	s.measureNodes()
	for _, n := range live.Nodes {
		if own := s.nodes[n.ID]; n.CapacityBytes > 0 {
			own.otherBytes = float64(n.CapacityBytes) - float64(n.FreeBytes) - own.bytes
		}
	}
}
