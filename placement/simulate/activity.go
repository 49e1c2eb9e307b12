package simulate

import (
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
)

// activity is what the balancer did after the warm-up, and how well the nodes carried the load.
type activity struct {
	// Period is the time that the figures cover.
	Period Duration `json:"period"`
	// Copies is the number of completed snapshots. CopiedBytes is their size, and CopiedBy the same by scheduler.
	Copies      int                `json:"copies"`
	CopiedBytes float64            `json:"copiedBytes"`
	CopiedBy    map[string]float64 `json:"copiedBytesByScheduler"`
	// CopiedBytesPerDay extrapolates CopiedBytes. CopiedPerDay is the same as a multiple of StoredBytes, the size of
	// all replicas at the end.
	CopiedBytesPerDay float64 `json:"copiedBytesPerDay"`
	CopiedPerDay      float64 `json:"copiedPerDay"`
	StoredBytes       float64 `json:"storedBytes"`

	Transfers      int `json:"leaderTransfers"`
	Splits         int `json:"splits"`
	Merges         int `json:"merges"`
	LeaderPolicies int `json:"leaderPolicies"`

	// Saturated is the time in which some node was saturated. LongestSaturated is the longest that one node stayed so.
	Saturated        Duration `json:"saturatedTime"`
	LongestSaturated Duration `json:"longestSaturatedTime"`
	// BusiestNode had the highest demand for CPUs at any time. PeakDemand is that demand as a share of its CPUs, and may
	// exceed 1. MeanDemand is the mean over time of the highest demand of any node.
	BusiestNode string  `json:"busiestNode"`
	PeakDemand  float64 `json:"peakCpuDemand"`
	MeanDemand  float64 `json:"meanCpuDemand"`
	// Unserved is the share of the load that found no leader, or one without enough CPUs.
	Unserved float64 `json:"unserved"`

	// These are integrals over time, from which summarize computes the means.
	demand, offered, unserved float64
}

// resetActivity discards the activity so far.
func (s *simulation) resetActivity() {
	s.result.Activity = activity{CopiedBy: map[string]float64{}}
	for _, n := range s.nodes {
		n.saturatedFor = 0
	}
}

func (a *activity) countStep(kind balancer.StepKind) {
	switch kind {
	case balancer.TransferLeader:
		a.Transfers++
	case balancer.Split:
		a.Splits++
	case balancer.Merge:
		a.Merges++
	}
}

func (a *activity) countCopy(scheduler string, bytes float64) {
	a.Copies++
	a.CopiedBytes += bytes
	a.CopiedBy[scheduler] += bytes
}

// recordLoad counts the last measurement for the time that has elapsed since.
func (s *simulation) recordLoad(elapsed time.Duration) {
	a, highest := &s.result.Activity, 0.0
	for i := range s.cluster.Nodes {
		n := &s.cluster.Nodes[i]
		own := s.nodes[n.ID]
		demand := own.demand / n.CPUs
		if highest = max(highest, demand); demand > a.PeakDemand {
			a.BusiestNode, a.PeakDemand = n.Name, demand
		}
		if own.saturatedFor += Duration(elapsed); demand < saturatedFrom {
			own.saturatedFor = 0
		}
		a.LongestSaturated = max(a.LongestSaturated, own.saturatedFor)
	}
	if highest >= saturatedFrom {
		a.Saturated += Duration(elapsed)
	}
	a.Period += Duration(elapsed)
	a.demand += highest * elapsed.Seconds()
	a.offered += s.offered * elapsed.Seconds()
	a.unserved += s.unserved * elapsed.Seconds()
}

// summarize computes the figures that relate to the whole period.
func (s *simulation) summarize() {
	a := &s.result.Activity
	a.StoredBytes = 0
	for i := range s.cluster.Nodes {
		a.StoredBytes += float64(s.cluster.Nodes[i].DataBytes)
	}
	period := time.Duration(a.Period)
	a.CopiedBytesPerDay = ratio(a.CopiedBytes, period.Hours()/24)
	a.CopiedPerDay = ratio(a.CopiedBytesPerDay, a.StoredBytes)
	a.MeanDemand = ratio(a.demand, period.Seconds())
	a.Unserved = ratio(a.unserved, a.offered)
}

// saturatedShare returns the share of the time in which some node was saturated.
func (a *activity) saturatedShare() float64 { return ratio(float64(a.Saturated), float64(a.Period)) }

// ratio divides, and returns 0 for an empty whole, because JSON has no NaN.
func ratio(part, whole float64) float64 {
	if whole == 0 {
		return 0
	}
	return part / whole
}
