package simulate

import (
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/balancer/link"
	"github.com/pontoon-kv/pontoon/placement/balancer/trend"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// newPlacementLeader returns the placement group's leader if it has changed since the last plan, and otherwise 0.
func (s *simulation) newPlacementLeader() ids.NodeID {
	if r := s.find(ids.PlacementRange); r != nil && r.Leader != s.cluster.Settings.Home {
		return r.Leader
	}
	return 0
}

// takeOver makes a node the placement leader. It knows nothing of what its predecessor had in memory.
func (s *simulation) takeOver(leader ids.NodeID) {
	c := &s.cluster
	s.planner, s.chooser = balancer.Planner{}, balancer.Chooser{}
	c.Settings.Home, c.Moves = leader, nil
	if c.Trends != nil { // only the limits are stored
		c.Trends = trend.Resume(trend.ParseLimits(c.Trends.Limits.Encode()))
	}
	s.links.finder = link.NewFinder(link.Parse(c.Links.Links.Encode()))
	s.setHotSince(nil)
	for i := range c.Ranges {
		r := &c.Ranges[i]
		r.ChangedAt, r.SplitAt, r.LeaderSince = 0, c.Now, c.Now
	}
}

// setHotSince passes a plan's HotSince on to the next. In a run without a duration it stays nil, which tells the
// planner that the figures are exact.
func (s *simulation) setHotSince(since map[ids.NodeID]time.Duration) {
	if s.Duration == 0 {
		return
	}
	if since == nil {
		since = map[ids.NodeID]time.Duration{}
	}
	s.cluster.HotSince = since
}

// chooseLeaders decides where leaders belong, as the placement leader does before each plan.
func (s *simulation) chooseLeaders() {
	set := &s.cluster.Settings
	if !set.Automatic {
		return
	}
	if policy, _ := s.chooser.Choose(&s.cluster); policy != set.LeaderPolicy {
		set.LeaderPolicy, set.SpreadLoad = policy, s.chooser.Load()
		s.result.LeaderPolicies++
		s.result.Activity.LeaderPolicies++
	}
	set.Reserved = set.LeaderPolicy == balancer.LeadersSpread && s.chooser.Reserves(&s.cluster)
}

// policies has the leader policies by their names in scenarios.
var policies = map[string]balancer.LeaderPolicy{
	"": balancer.LeadersGathered, "gathered": balancer.LeadersGathered, "spread": balancer.LeadersSpread,
	"auto": balancer.LeadersGathered, // at first
}
