package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/overview/nodestate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Make returns the overview of a cluster. h supplies the start times of problems, and may be nil.
func Make(s *State, h *History) *pontoonpb.OverviewResponse {
	v, progress := s.view(), Rebalancing(s, h)
	v.progress = progress
	out := &pontoonpb.OverviewResponse{
		Leader: uint64(s.Leader), Sequencer: uint64(s.Leader), Problems: v.problems(), Next: v.coming(),
		MayFail: uint32(v.mayFail), Small: v.small, Ranges: uint32(len(s.Cluster.Ranges)),
		Paused: s.paused(), UnderWay: s.underWay(), Jobs: s.Jobs, Leaders: s.leaders(),
		Warnings:       append(v.domainWarnings(), s.warnings()...),
		FaultTolerance: v.tolerance, Survives: v.tolerance.Text, Rebalancing: progress,
	}
	fatal, pairs := balancer.FatalPairs(s.Cluster)
	out.FatalPairs, out.NodePairs = uint32(fatal), uint32(pairs)
	if s.Leader != 0 { // without a placement leader, the settings may be unknown
		out.Advice = append(Advice(s.Cluster), zoneAdvice(s.Cluster)...)
		out.Compaction = s.compaction()
		out.FaultTolerance.Rules = toleranceByRule(s.Cluster)
		factor, _ := s.targets()
		out.ReplicationFactor = uint32(factor)
	}
	if h != nil {
		h.complete(s.Cluster.Now, out.Problems)
		out.History = h.rateHistory(s.Cluster.Now)
	}
	out.Events = s.allEvents()
	slices.SortStableFunc(out.Events, func(a, b *pontoonpb.Event) int {
		return cmp.Compare(b.TimeUnixMs, a.TimeUnixMs) // the newest first
	})
	for i := range s.Cluster.Nodes {
		n := s.node(i, v.held[s.Cluster.Nodes[i].ID])
		out.Nodes = append(out.Nodes, n)
		if s.Cluster.Nodes[i].State == balancer.Gone {
			continue
		}
		out.Live += uint32(b2i(n.Standing.Live))
		if n.FullInSeconds > 0 && (out.FullInSeconds == 0 || n.FullInSeconds < out.FullInSeconds) {
			out.FullInSeconds = n.FullInSeconds
		}
	}
	out.Rates = s.rates()
	out.Verdict = v.verdict(out)
	addWarnings(out, v.findings.warnings...)
	out.Fills, out.Speed = s.fills(out), speed(out.Rates)
	if s.Leader != 0 && s.Listening {
		out.Errors = append(out.Errors,
			"the placement leader just moved to "+s.name(s.Leader)+" and is waiting for node reports")
	}
	return out
}

func (s *State) node(i int, h *standing) *pontoonpb.NodeOverview {
	n, more := &s.Cluster.Nodes[i], &s.Nodes[i]
	out := &pontoonpb.NodeOverview{
		Standing: &pontoonpb.NodeStanding{
			Node: more.Record, Live: n.Live, SilentMs: more.Silent.Milliseconds(),
			CapacityBytes: n.CapacityBytes, FreeBytes: n.FreeBytes, Replicas: uint32(h.replicas),
			Leaders: uint32(h.leaders),
			Bytes:   h.bytes, Writes: h.writes, Reads: h.reads,
			UsedCpus: more.Report.GetUsedCpus(), ResponseUs: more.Response.Microseconds(), Slow: more.Slow,
		},
		Version: more.Report.GetVersion(), Rates: more.Report.GetRates(), Full: more.Report.GetFull(),
		UsedBytes: more.Report.GetDataBytes(), NearlyFull: s.nearlyFull(i),
	}
	part, rest := more.moved(h.replicas, s.view().progress)
	out.Moved, out.MovedInMs = part, rest.Milliseconds()
	if n.Live {
		out.Standing.SilentMs = 0
		out.Slow, out.BrokenLinks, out.Problems = more.Slow, s.brokenLinks(n.ID), more.Report.GetProblems()
	}
	if full, ok := fullIn(more.Report); ok {
		out.FullInSeconds = int64(full.Seconds())
	}
	out.State = nodestate.Of(pontoonpb.NodeState(n.State), n.Live, out.Standing.Leaders)
	switch {
	case n.State == balancer.Gone:
	case more.unstarted():
		out.State = "not started yet"
	case !n.Live:
		if out.State != nodestate.Unreachable {
			out.State += ", " + nodestate.Unreachable
		}
		if more.Silent >= time.Second {
			out.State += " for " + humanize.Duration(more.Silent)
		}
	case n.State == balancer.Leaving:
		if part > 0 {
			out.State += fmt.Sprintf(": %.0f%%", 100*part)
		}
		if rest > 0 {
			out.State += ", about " + humanize.Duration(max(rest, time.Second)) + " left"
		}
	}
	return out
}

// rates adds up what the nodes report. The latencies are those of the slowest node.
func (s *State) rates() *pontoonpb.Rates {
	sum := &pontoonpb.Rates{}
	for i := range s.Nodes {
		r := s.Nodes[i].Report.GetRates()
		if !s.Cluster.Nodes[i].Live {
			continue
		}
		sum.Writes += r.GetWrites()
		sum.Reads += r.GetReads()
		sum.Events += r.GetEvents()
		sum.WriteP99Us = max(sum.WriteP99Us, r.GetWriteP99Us())
		sum.ReadP99Us = max(sum.ReadP99Us, r.GetReadP99Us())
		sum.EventLateMs = max(sum.EventLateMs, r.GetEventLateMs())
		sum.StalledWatchers += r.GetStalledWatchers()
		sum.StalledMs = max(sum.StalledMs, r.GetStalledMs())
	}
	return sum
}

// speed formats rates as text.
func speed(r *pontoonpb.Rates) string {
	part := func(what string, perSecond float64, p99 int64) string {
		text := what + " " + humanize.PerSecond(perSecond)
		if p99 > 0 {
			text += ", p99 " + humanize.Latency(time.Duration(p99)*time.Microsecond)
		}
		return text
	}
	text := part("writes", r.Writes, r.WriteP99Us) + "; " + part("reads", r.Reads, r.ReadP99Us) + "; " +
		part("events", r.Events, 0)
	if r.EventLateMs > 0 {
		text += fmt.Sprintf(", max lag %.1fs", float64(r.EventLateMs)/1000)
	}
	return text
}

// diskNamed bounds the nodes whose disks are listed one by one.
const diskNamed = 5

// fills describes the disk usage.
func (s *State) fills(out *pontoonpb.OverviewResponse) string {
	type disk struct {
		name string
		used float64 // below 0: unknown
	}
	var disks []disk
	for i := range s.Cluster.Nodes {
		n := &s.Cluster.Nodes[i]
		if !counts(n) {
			continue
		}
		disks = append(disks, disk{s.name(n.ID), diskUsage(n)})
	}
	more := ""
	if len(disks) > diskNamed {
		slices.SortStableFunc(disks, func(a, b disk) int { return cmp.Compare(b.used, a.used) })
		more = fmt.Sprintf(" (fullest of %d nodes)", len(disks))
		disks = disks[:1]
	}
	parts := make([]string, len(disks))
	for i, d := range disks {
		parts[i] = d.name + " ?"
		if d.used >= 0 {
			parts[i] = fmt.Sprintf("%s %.0f%%", d.name, 100*d.used)
		}
	}
	text := strings.Join(parts, ", ") + more
	if out.FullInSeconds == 0 {
		return text
	}
	for i, n := range out.Nodes {
		if n.FullInSeconds == out.FullInSeconds {
			over := time.Duration(s.Nodes[i].Report.GetGrowthSeconds()) * time.Second
			text += fmt.Sprintf("; full in %s at the growth rate of the last %s",
				humanize.Duration(time.Duration(n.FullInSeconds)*time.Second), humanize.Duration(over))
			break
		}
	}
	return text
}

// verdict is the first line of every overview.
func (v *view) verdict(out *pontoonpb.OverviewResponse) string {
	switch {
	case len(out.Problems) > 0:
		return humanize.GroupedCount(len(out.Problems), "problem")
	case len(out.Paused) > 0: // an operator may have forgotten to resume them
		return "No problems, but some schedulers are paused; run pontoon balance resume to resume them."
	case v.small:
		return "No problems, but the cluster cannot tolerate a node failure: that requires three nodes and three replicas."
	case len(out.Warnings) > 0 && out.Warnings[0].Kind == problem.DomainFatal.Name:
		return "No problems, but " + out.Warnings[0].Text + "."
	case v.mayFail == 0 && len(out.Warnings) == 0:
		return "No problems, but a rule gives some ranges too few replicas to tolerate a node failure."
	case len(out.Warnings) > 0 && out.Warnings[0].Kind == problem.RuleDisplaced.Name:
		return "No problems, but some replicas are on nodes that their rule excludes."
	case v.Work.Shortfall != nil:
		return "No problems, but some replicas cannot move for lack of disk space."
	case slices.ContainsFunc(out.Warnings, aboutDiskUsage):
		return "No problems, but a disk is nearly full."
	case v.progress.GetBlocked():
		return "No problems, but rebalancing is blocked."
	case out.Rebalancing.GetReplicasLeft() > 0 || slices.ContainsFunc(v.Cluster.Nodes, leaving):
		return "No problems; rebalancing is in progress."
	case v.Listening:
		return "No problems so far; waiting for node reports."
	}
	return allWell
}

func leaving(n balancer.Node) bool { return n.State == balancer.Leaving }

// underWayMax bounds the steps that an overview lists.
const underWayMax = 100

// underWay returns the steps in flight, and the replicas that are receiving data.
func (s *State) underWay() (out []*pontoonpb.PlanStep) {
	for i := range s.Doing {
		out = append(out, s.stepToProto(&s.Doing[i]))
	}
	out = append(out, s.Copies()...)
	slices.SortStableFunc(out, func(a, b *pontoonpb.PlanStep) int {
		return cmp.Or(cmp.Compare(b.SinceMs, a.SinceMs), cmp.Compare(a.RangeId, b.RangeId))
	})
	return out[:min(len(out), underWayMax)]
}

// StepToProto returns the wire form of a step.
func StepToProto(s balancer.Step) *pontoonpb.PlanStep {
	return &pontoonpb.PlanStep{
		Kind: s.Kind.String(), RangeId: uint64(s.Range), Node: uint64(s.Node), Remove: uint64(s.Remove), Key: s.Key,
		Other: uint64(s.Other), Scheduler: s.Scheduler, Reason: s.Reason,
	}
}

// stepToProto is StepToProto for a step in flight, with a description.
func (s *State) stepToProto(d *Doing) *pontoonpb.PlanStep {
	p := StepToProto(d.Step)
	p.SinceMs = d.For.Milliseconds()
	p.Text = s.StepText(p)
	return p
}

// Copies returns the new replicas that are still receiving data, with their progress.
func (s *State) Copies() (out []*pontoonpb.PlanStep) {
	if s.Plan == nil {
		return nil
	}
	type copyTo struct{ rangeID, node uint64 }
	came := map[copyTo]*pontoonpb.SnapshotProgress{}
	for i := range s.Nodes {
		for _, p := range s.Nodes[i].Report.GetSnapshots() {
			came[copyTo{p.RangeId, p.To}] = p
		}
	}
	arriving := slices.Clone(s.Plan.Arriving)
	for i := 0; len(came) > 0 && i < len(s.Cluster.Ranges); i++ { // the plan leaves out the ranges that jobs move
		d := s.Cluster.Ranges[i].Desc
		for _, rep := range d.Replicas {
			a := balancer.Arrival{Range: d.ID, Node: rep.Node}
			if rep.Learner && came[copyTo{uint64(d.ID), uint64(rep.Node)}] != nil && !slices.Contains(arriving, a) {
				arriving = append(arriving, a)
			}
		}
	}
	for _, a := range arriving {
		if slices.ContainsFunc(s.Doing, func(d Doing) bool { return d.Step.Range == a.Range }) {
			continue // the plan is older than this step
		}
		d, known := s.Begun[a.Range]
		if !known || d.Step.Node != a.Node {
			d = Doing{Step: balancer.Step{
				Kind: balancer.AddLearner, Range: a.Range, Node: a.Node, Scheduler: balancer.Finish,
				Reason: "the new replica is catching up",
			}}
		}
		p := s.stepToProto(&d)
		if c := came[copyTo{p.RangeId, p.Node}]; c != nil {
			p.DoneBytes, p.TotalBytes, p.SinceMs = c.DoneBytes, max(c.DoneBytes, c.TotalBytes),
				max(p.SinceMs, c.SinceMs)
		}
		out = append(out, p)
	}
	return out
}
