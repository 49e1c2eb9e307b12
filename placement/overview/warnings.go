package overview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func aboutDiskUsage(w *pontoonpb.Problem) bool {
	return w.Kind == problem.DiskNearlyFull.Name || w.Kind == problem.DiskShort.Name
}

// nearlyFullPercent leaves time to react before a node stops receiving replicas, by default at 90%.
const nearlyFullPercent = 85

// diskUsage returns the used fraction of a node's disk, or of its quota if that is less. It is -1 if unknown.
func diskUsage(n *balancer.Node) float64 {
	if n.CapacityBytes == 0 {
		return -1
	}
	return float64(n.CapacityBytes-min(n.FreeBytes, n.CapacityBytes)) / float64(n.CapacityBytes)
}

// nearlyFull reports whether node i gets a disk usage warning. A full node is reported as a problem instead.
func (s *State) nearlyFull(i int) bool {
	n := &s.Cluster.Nodes[i]
	used := diskUsage(n)
	return counts(n) && !s.Nodes[i].Report.GetFull() &&
		(used >= nearlyFullPercent/100.0 || used > 1-s.Cluster.Settings.Effective().FreeMin)
}

// shortOfSpace reports whether node i is not full yet, but should lose replicas.
func (s *State) shortOfSpace(i int) bool {
	return s.nearlyFull(i) && s.Cluster.Nodes[i].ShortOfSpace(s.Cluster.Settings.Effective().FreeMin)
}

// shortages returns a warning for each node that is short of space.
func (s *State) shortages() (out []*pontoonpb.Problem) {
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; s.shortOfSpace(i) {
			text := fmt.Sprintf("%s is short of disk space (%.0f%% used)%s", s.name(n.ID), 100*diskUsage(n), s.shedding(n))
			out = append(out, problem.DiskShort.On(n.ID, text))
		}
	}
	return out
}

// upgradeShortages returns a warning for each node that lacks the space for its cost of deletion.
func (s *State) upgradeShortages() (out []*pontoonpb.Problem) {
	freeMin := s.Cluster.Settings.Effective().FreeMin
	for i := range s.Cluster.Nodes {
		n := &s.Cluster.Nodes[i]
		missing := space.MissingForReserve(n.CapacityBytes, n.FreeBytes, s.Nodes[i].Report.GetPendingReserveBytes(), freeMin)
		if missing == 0 || !counts(n) {
			continue
		}
		text := fmt.Sprintf("the upgrade cannot be finished: %s %s", s.name(n.ID), space.LacksReserve(missing))
		out = append(out, problem.UpgradeSpace.On(n.ID, text))
	}
	return out
}

// lags returns a warning for each node that responds slowly, but does not count as slow.
func (s *State) lags() (out []*pontoonpb.Problem) {
	for i, more := range s.Nodes {
		if n := &s.Cluster.Nodes[i]; n.Live && more.Lag != "" && more.Slow == "" && len(out) < nodesNamed {
			out = append(out, problem.NodeLagging.On(n.ID, s.name(n.ID)+" responds slowly: "+more.Lag, "NODE", s.name(n.ID)))
		}
	}
	return out
}

// shedding continues a sentence about a node that lacks space: whether replicas are leaving it, or why they cannot.
func (s *State) shedding(n *balancer.Node) (text string) {
	if s.Plan == nil {
		return ""
	}
	if s.Cluster.Settings.Paused[balancer.Repair] {
		return "; no replica leaves it while " + pausedText(balancer.Repair)
	}
	leaving := 0
	for i := range s.Cluster.Ranges {
		d := s.Cluster.Ranges[i].Desc
		if _, has := d.On(n.ID); has && s.Plan.Moves[d.ID] != nil {
			leaving += b2i(!slices.Contains(s.Plan.Moves[d.ID].To, n.ID))
		}
	}
	if leaving > 0 {
		text = "; moving " + humanize.GroupedCount(leaving, "replica") + " off it"
	}
	for _, r := range s.Plan.Refusals {
		if r.Scheduler == balancer.Repair && r.Node == n.ID && r.Range == 0 {
			_, why, _ := strings.Cut(r.Reason, ", but ") // the first part repeats that the node lacks space
			return text + "; " + why
		}
	}
	return text
}

// warnings returns what needs attention although the cluster is healthy.
func (s *State) warnings() []*pontoonpb.Problem {
	out := slices.Concat(s.shortages(), s.upgradeShortages(), s.fullQuotas(), s.lags())
	if s.Plan != nil && s.Plan.Health.Displaced > 0 {
		displaced := problem.RuleDisplaced.New("placement rules are not met for " + humanize.GroupedCount(s.Plan.Health.Displaced, "range") +
			": replicas are on excluded nodes, because eligible ones lack disk space, or are drained or unreachable")
		displaced.RangesTotal = uint32(s.Plan.Health.Displaced)
		out = slices.Insert(out, 0, displaced)
	}
	if short := s.Work.Shortfall; short != nil {
		shortfall := s.shortfallKind().New(short.String())
		shortfall.RangesTotal = uint32(len(short.Ranges))
		out = append(out, shortfall)
	}
	var disks []string
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; s.nearlyFull(i) && !s.shortOfSpace(i) {
			disks = append(disks, fmt.Sprintf("%s %.0f%%", s.name(n.ID), 100*diskUsage(n)))
		}
	}
	if len(disks) == 0 {
		return out
	}
	if more := len(disks) - diskNamed; more > 0 {
		disks = append(disks[:diskNamed], fmt.Sprintf("and %d more", more))
	}
	return append(out, problem.DiskNearlyFull.New(fmt.Sprintf("disk nearly full: %s (above %.4g%%, a node receives no new replicas)",
		strings.Join(disks, ", "), 100*(1-s.Cluster.Settings.Effective().FreeMin))))
}

// full returns the problem of a full node, with the ranges that reject puts because of it.
func (s *State) full(n *balancer.Node) *pontoonpb.Problem {
	m, total := problem.NodeFull.On(n.ID, ""), 0
	for i := range s.Cluster.Ranges {
		d := s.Cluster.Ranges[i].Desc
		if _, ok := d.On(n.ID); !ok || d.ID == ids.PlacementRange {
			continue
		}
		if total++; total <= rangesNamed {
			m.Ranges = append(m.Ranges, uint64(d.ID))
		}
	}
	if total == 0 {
		m = problem.NodeFullWithoutData.On(n.ID, s.name(n.ID)+" is full, but no range with data has a replica on it")
		m.Severe = false
		return m
	}
	m.RangesTotal = uint32(total)
	m.Text = fmt.Sprintf("%s is full, so %s with a replica on it cannot accept more data: %s",
		s.name(n.ID), humanize.GroupedCount(total, "range"), some(m.Ranges, total)) + s.shedding(n)
	return m
}
