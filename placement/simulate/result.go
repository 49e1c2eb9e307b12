package simulate

import (
	"fmt"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Result is the result of a run.
type Result struct {
	About string `json:"about"`
	Seed  uint64 `json:"seed"`
	// Samples has one sample for each plan.
	Samples []Sample `json:"samples"`
	// Steps is the number of steps of each scheduler. MovedBytes is the size of all snapshots.
	Steps      map[string]int `json:"steps"`
	MovedBytes float64        `json:"movedBytes"`
	// MostMoves is the greatest number of replicas of one range that rebalancing moved between two events.
	MostMoves int `json:"mostMovesOfARange"`
	// LostQuorum is the number of ranges that had no quorum at some time. LostForNothing is the number of
	// those that a better plan could have saved.
	LostQuorum     int `json:"lostQuorum"`
	LostForNothing int `json:"lostQuorumWithoutCause"`
	// LeaderPolicies is how often the leader policy auto switched between colocated and spread leaders.
	LeaderPolicies int `json:"leaderPolicies"`
	// FatalPairs is the share of the node pairs whose loss would stop a range, at the end.
	FatalPairs float64 `json:"fatalPairs"`
	// SettledAfter is the time from the last event to the last step.
	SettledAfter Duration `json:"settledAfter"`
	// SlowestPlan is CPU time. DirectoryBytes is the memory for the nodes and ranges of the snapshot.
	SlowestPlan    Duration `json:"slowestPlan"`
	DirectoryBytes uint64   `json:"directoryBytes"`
	// Activity has the bytes copied, the leader transfers and the saturation of nodes, without the warm-up.
	Activity activity `json:"activity"`
	// Findings compare the expectations with the results.
	Findings []Finding `json:"findings"`

	lastEvent, lastStep time.Duration
}

// Sample is the state of the cluster at the time of a plan.
type Sample struct {
	Time Duration `json:"time"`
	// Nodes is the number of live nodes, and Ranges that of all ranges.
	Nodes  int `json:"nodes"`
	Ranges int `json:"ranges"`
	// Steps is the number of planned steps. Snapshots is the number of snapshots in flight, including the plan's.
	Steps     int `json:"steps"`
	Snapshots int `json:"snapshots"`
	// ReplicasOff and BytesOff are the greatest distance of a node from the mean, as a share of the mean.
	ReplicasOff float64 `json:"replicasOff"`
	BytesOff    float64 `json:"bytesOff"`
	// CPUDemand is the highest demand of any node, as a share of its CPUs.
	CPUDemand float64 `json:"cpuDemand"`
	// TooFew ranges are under-replicated. NoQuorum ranges have lost quorum.
	TooFew   int `json:"tooFewVoters"`
	NoQuorum int `json:"noQuorum"`
}

// Finding is one expectation and whether it was met.
type Finding struct {
	What string `json:"what"`
	OK   bool   `json:"ok"`
}

// OK reports whether all expectations were met.
func (r *Result) OK() bool {
	for _, f := range r.Findings {
		if !f.OK {
			return false
		}
	}
	return true
}

func (r *Result) count(s balancer.Step, at time.Duration) {
	r.lastStep = at
	if r.Steps == nil {
		r.Steps = map[string]int{}
	}
	r.Steps[s.Scheduler]++
	r.Activity.countStep(s.Kind)
}

func (r *Result) happened(at time.Duration) { r.lastEvent = at }

func (r *Result) lostQuorum(_ ids.RangeID, couldNotHelp bool) {
	r.LostQuorum++
	if !couldNotHelp {
		r.LostForNothing++
	}
}

func (r *Result) sample(s *simulation, plan *balancer.Plan, took time.Duration) {
	if s.settling {
		return
	}
	r.SlowestPlan = max(r.SlowestPlan, Duration(took))
	sample := Sample{
		Time: Duration(s.elapsed()), Ranges: len(s.cluster.Ranges), Steps: len(plan.Steps), Snapshots: s.underWay(),
		TooFew: plan.Health.TooFew, NoQuorum: plan.Health.NoQuorum,
	}
	for i := range s.cluster.Nodes {
		if n := &s.cluster.Nodes[i]; n.Live {
			sample.Nodes++
			sample.CPUDemand = max(sample.CPUDemand, s.nodes[n.ID].demand/n.CPUs)
		}
	}
	sample.ReplicasOff = s.farthest(func(n *node) float64 { return float64(n.replicas) })
	sample.BytesOff = s.farthest(func(n *node) float64 { return n.bytes })
	r.Samples = append(r.Samples, sample)
}

// farthest returns the greatest distance of a node from the mean, in proportion to its disk. A node is compared
// with those that the same placement rules allow.
func (s *simulation) farthest(held func(n *node) float64) (off float64) {
	peers := map[string][]*balancer.Node{}
	for i := range s.cluster.Nodes {
		if n := &s.cluster.Nodes[i]; n.Live && n.State == balancer.Up {
			var allowed []byte
			for _, r := range s.cluster.Settings.Rules.All() {
				allowed = strconv.AppendBool(allowed, r.Allows(n.Labels))
			}
			peers[string(allowed)] = append(peers[string(allowed)], n)
		}
	}
	for _, nodes := range peers {
		sum, capacity := 0.0, 0.0
		for _, n := range nodes {
			sum, capacity = sum+held(s.nodes[n.ID]), capacity+float64(n.CapacityBytes)
		}
		for _, n := range nodes {
			if sum > 0 {
				level := held(s.nodes[n.ID]) / float64(n.CapacityBytes) * capacity / sum
				off = max(off, level-1, 1-level)
			}
		}
	}
	return off
}

// finish compares the result with the expectations.
func (r *Result) finish(s *simulation) {
	r.SettledAfter = Duration(max(r.lastStep-r.lastEvent, 0))
	last, e := r.Samples[len(r.Samples)-1], &s.Expect
	find := func(ok bool, format string, args ...any) {
		r.Findings = append(r.Findings, Finding{What: fmt.Sprintf(format, args...), OK: ok})
	}
	find(r.LostForNothing == 0, "%d ranges lost quorum avoidably (expected 0)", r.LostForNothing)
	find(last.TooFew == 0 || last.Nodes < 3, "%d ranges are under-replicated at the end (expected 0)", last.TooFew)
	r.Findings = append(r.Findings, ruleFindings(&s.cluster)...)
	if e.LostQuorum != nil {
		find(r.LostQuorum <= *e.LostQuorum, "%d ranges lost quorum in total (at most %d)", r.LostQuorum, *e.LostQuorum)
	}
	if e.Imbalance != nil {
		off := max(last.ReplicasOff, last.BytesOff)
		find(off <= float64(*e.Imbalance), "the final imbalance is %.1f%% of the mean (at most %.1f%%)", 100*off, 100*float64(*e.Imbalance))
	}
	fatal, pairs := balancer.FatalPairs(&s.cluster)
	if r.FatalPairs = float64(fatal) / float64(max(pairs, 1)); e.FatalPairs != nil {
		find(r.FatalPairs <= float64(*e.FatalPairs), "%.1f%% of node pairs would stop a range (at most %.1f%%)",
			100*r.FatalPairs, 100*float64(*e.FatalPairs))
	}
	if e.Within != nil {
		find(r.SettledAfter <= *e.Within, "settled %v after the last event (at most %v)", r.SettledAfter, *e.Within)
	}
	if e.MovesPerRange != nil {
		find(r.MostMoves <= *e.MovesPerRange, "no range was rebalanced more than %d times between two events (at most %d)", r.MostMoves, *e.MovesPerRange)
	}
	if e.LeaderPolicies != nil {
		find(r.LeaderPolicies == *e.LeaderPolicies, "leader placement changed %d times (expected %d)",
			r.LeaderPolicies, *e.LeaderPolicies)
	}
	if e.StepsAtOnce != nil {
		most := 0
		for i := range r.Samples {
			if r.Samples[i].Time > Duration(time.Minute) {
				most = max(most, r.Samples[i].Steps)
			}
		}
		find(most <= *e.StepsAtOnce, "the largest plan had %d steps (at most %d)", most, *e.StepsAtOnce)
	}
	if e.Ranges != nil {
		find(Amount(last.Ranges) >= e.Ranges.Low && Amount(last.Ranges) <= e.Ranges.High, "there are %d ranges at the end (%g to %g)",
			last.Ranges, float64(e.Ranges.Low), float64(e.Ranges.High))
	}
	if copied := r.Activity.CopiedPerDay; e.CopiedPerDay != nil {
		find(copied <= float64(*e.CopiedPerDay), "the data is copied %.2f times per day (at most %g)", copied, float64(*e.CopiedPerDay))
	}
	if share := r.Activity.saturatedShare(); e.Saturated != nil {
		find(share <= float64(*e.Saturated), "a node was saturated %.1f%% of the time (at most %.1f%%)", 100*share, 100*float64(*e.Saturated))
	}
	if e.PlanTime != nil {
		find(r.SlowestPlan <= *e.PlanTime, "the slowest plan took %v of CPU time (at most %v)",
			time.Duration(r.SlowestPlan).Round(time.Millisecond), time.Duration(*e.PlanTime))
	}
}
