package simulate

import (
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The CPU time of a small request at the node that leads the range, and that of a write at each other replica, in
// seconds. All data is cached.
const (
	writeTime  = 45e-6
	readTime   = 30e-6
	followTime = 15e-6
)

// A range that gets all of a cluster's writes has larger batches, which lower these times by the following shares. They
// reproduce a measurement of three saturated nodes: three ranges with a leader on each node served only 7% more puts than
// one range, whose followers used half as much CPU time as its leader.
const leaderBatchSaving, followerBatchSaving = 0.41, 0.16

// The sequencer spends sequencerTime on each request that another node leads. On nine saturated nodes, its node then needs a
// third more CPU time for reads than the others; measurements gave a fifth to a half. It never needs more than
// sequencerCPUsMax, because it then asks the nodes for fewer, larger exchanges.
const sequencerTime, sequencerCPUsMax = 1.3e-6, 1.5

const (
	// idleCPUs is what a node uses without any requests.
	idleCPUs = 0.01
	// reportEvery is the time over which an agent counts requests.
	reportEvery = 2 * time.Second
	// saturatedFrom is the share of its CPUs from which a node counts as saturated.
	saturatedFrom = 0.7
)

// measure brings data and load up to the present, and reports them as the nodes' agents do.
func (s *simulation) measure() {
	s.recordElapsed()
	if !s.settling {
		s.workload.update(s.elapsed())
	}
	s.measureNodes()
	s.offered, s.unserved = 0, 0
	set := s.cluster.Settings.Effective()
	for i := range s.cluster.Ranges {
		r := &s.cluster.Ranges[i]
		s.reportLoad(r)
		r.SplitKey = s.proposeSplit(r, float64(set.SplitBytes))
	}
}

// recordElapsed applies the load of the last measurement to the time that has passed since.
func (s *simulation) recordElapsed() {
	elapsed := s.cluster.Now - s.recordedAt
	if s.recordedAt = s.cluster.Now; elapsed > 0 && !s.settling {
		s.recordLoad(elapsed)
		s.recordHistory(elapsed)
	}
}

func (s *simulation) recordHistory(elapsed time.Duration) {
	every, now := time.Duration(s.CompactEvery), s.elapsed()
	if every == 0 {
		return
	}
	for i := range s.cluster.Ranges {
		s.shardOf(&s.cluster.Ranges[i]).recordHistory(elapsed, now/every != (now-elapsed)/every)
	}
}

// measureNodes computes the size of each range, and the disk space and CPUs that each node needs for its replicas.
func (s *simulation) measureNodes() {
	for _, n := range s.nodes {
		n.demand, n.bytes, n.replicas = idleCPUs+n.otherCPUs, 0, 0
	}
	s.writes = 0
	for i := range s.cluster.Ranges {
		if r := &s.cluster.Ranges[i]; r.Desc.ID != ids.PlacementRange {
			h := s.shardOf(r)
			h.sum()
			s.writes += h.offered.writes
		}
	}
	for i := range s.cluster.Ranges {
		if r := &s.cluster.Ranges[i]; r.Desc.ID != ids.PlacementRange {
			s.chargeReplicas(r)
		}
	}
	s.chargeSequencer()
	for i := range s.cluster.Nodes {
		n := &s.cluster.Nodes[i]
		own := s.nodes[n.ID]
		if !n.Live {
			own.demand = 0
		}
		n.UsedCPUs, n.DataBytes = min(own.demand, n.CPUs), uint64(own.bytes)
		n.FreeBytes = n.CapacityBytes - min(n.CapacityBytes, uint64(max(own.bytes+own.otherBytes, 0)))
	}
}

// writeTimes returns the CPU time of a small write to a range, at its leader and at each follower. Larger batches save time
// once the range has more than a third of the cluster's writes.
func (s *simulation) writeTimes(h *shard) (leader, follower float64) {
	batching := max(3*ratio(h.offered.writes, s.writes)-1, 0) / 2
	return writeTime * (1 - batching*leaderBatchSaving), followTime * (1 - batching*followerBatchSaving)
}

func (s *simulation) chargeReplicas(r *balancer.Range) {
	h := s.shardOf(r)
	h.reportSize(r)
	leaderTime, followerTime := s.writeTimes(h)
	var work rates // in small requests
	if h.cost > 0 {
		work = h.offered.times(h.cost / h.offered.total())
	}
	for _, id := range r.CaughtUp {
		n := s.nodes[id]
		n.replicas, n.bytes = n.replicas+1, n.bytes+h.bytes
		if id == r.Leader {
			n.demand += work.writes*leaderTime + work.reads*readTime
		} else if r.Leader != 0 {
			n.demand += work.writes * followerTime
		}
	}
}

// chargeSequencer adds the sequencer's work to the demand of its node. An exchange within that node costs nothing.
func (s *simulation) chargeSequencer() {
	home := s.nodes[s.cluster.Settings.Home]
	if home == nil {
		return
	}
	requests := 0.0
	for i := range s.cluster.Ranges {
		if r := &s.cluster.Ranges[i]; r.Leader != 0 && r.Leader != s.cluster.Settings.Home {
			requests += s.shardOf(r).offered.total()
		}
	}
	home.demand += min(requests*sequencerTime, sequencerCPUsMax)
}

// reportLoad sets a range's rates. A leader that lacks CPUs serves only a part of its requests, so its reports
// understate the load.
func (s *simulation) reportLoad(r *balancer.Range) {
	h, share := s.shardOf(r), 0.0
	if r.Leader != 0 {
		share = min(s.node(r.Leader).CPUs/s.nodes[r.Leader].demand, 1)
	}
	s.offered, s.unserved = s.offered+h.cost, s.unserved+h.cost*(1-share)
	served, cost := h.offered.times(share), h.cost*share
	if s.sampled && cost > 0 {
		served = rates{s.sampleRate(served.writes), s.sampleRate(served.reads)}
		cost = served.total() * h.cost / h.offered.total()
	}
	leaderTime, _ := s.writeTimes(h)
	r.Worker = min(served.writes*leaderTime, 1)
	if s.sampled {
		served = rates{smooth(h.reported.writes, served.writes), smooth(h.reported.reads, served.reads)}
		cost = smooth(h.reportedCost, cost)
	}
	h.reported, h.reportedCost = served, cost
	r.Writes, r.Reads, r.Cost = served.writes, served.reads, cost
}

// sampleRate returns the rate that one report would measure if requests arrive independently of each other.
func (s *simulation) sampleRate(rate float64) float64 {
	mean, count := rate*reportEvery.Seconds(), 0.0
	if mean > 10 { // the Poisson distribution is close to normal
		count = max(math.Round(mean+math.Sqrt(mean)*s.rng.NormFloat64()), 0)
	} else if mean > 0 {
		for left := mean - s.rng.ExpFloat64(); left > 0; left -= s.rng.ExpFloat64() {
			count++
		}
	}
	return count / reportEvery.Seconds()
}

// smooth damps jitter and follows large changes at once, as package agent does.
func smooth(last, sample float64) float64 {
	if sample <= last/2 || sample >= 2*last {
		return sample
	}
	return last + (sample-last)/4
}
