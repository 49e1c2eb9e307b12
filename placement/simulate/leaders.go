package simulate

import "github.com/pontoon-kv/pontoon/placement/balancer"

// The CPU time of a request at the node that leads the range, and that of a write at each other replica, in
// seconds.
const (
	writeTime  = 45e-6
	readTime   = 30e-6
	followTime = 15e-6
)

// measure sets the costs of ranges and the utilization of nodes. All requests are small, and all data is cached.
func (s *simulation) measure() {
	for i := range s.cluster.Nodes {
		s.cluster.Nodes[i].UsedCPUs = 0
	}
	for i := range s.cluster.Ranges {
		r := &s.cluster.Ranges[i]
		r.Cost, r.Worker = r.Writes+r.Reads, min(r.Writes*writeTime, 1)
		if r.Cost == 0 {
			continue
		}
		for _, rep := range r.Desc.Replicas {
			if rep.Node == r.Leader {
				s.node(rep.Node).UsedCPUs += r.Writes*writeTime + r.Reads*readTime
			} else {
				s.node(rep.Node).UsedCPUs += r.Writes * followTime
			}
		}
	}
	for i := range s.cluster.Nodes {
		n := &s.cluster.Nodes[i]
		n.UsedCPUs = min(n.UsedCPUs, n.CPUs)
	}
}

// chooseLeaders decides where leaders belong, as the placement leader does before each plan.
func (s *simulation) chooseLeaders() {
	set := &s.cluster.Settings
	if !set.Automatic {
		return
	}
	if policy, _ := s.chooser.Choose(&s.cluster); policy != set.LeaderPolicy {
		set.LeaderPolicy = policy
		s.result.LeaderPolicies++
	}
}

// policies has the leader policies by their names in scenarios.
var policies = map[string]balancer.LeaderPolicy{
	"": balancer.LeadersGathered, "gathered": balancer.LeadersGathered, "spread": balancer.LeadersSpread,
	"auto": balancer.LeadersGathered, // at first
}
