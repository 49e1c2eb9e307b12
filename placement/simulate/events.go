package simulate

import (
	"math"
	"time"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// happen executes an event.
func (s *simulation) happen(e *Event) {
	switch {
	case e.Add != nil:
		s.addNodes(e.Add)
	case e.Lose != nil:
		s.stop(s.choose(e.Lose), e.Lose.For)
	case e.Decommission != nil:
		s.change(e.Decommission, balancer.Leaving)
	case e.Drain != nil:
		s.change(e.Drain, balancer.Draining)
	case e.Slow != nil:
		s.during(e.Slow, func(n *balancer.Node) { n.Unfit = "is slow" }, func(n *balancer.Node) { n.Unfit = "" })
	case e.Busy != nil:
		s.during(&e.Busy.Choice,
			func(n *balancer.Node) { s.nodes[n.ID].otherCPUs += e.Busy.CPUs },
			func(n *balancer.Node) { s.nodes[n.ID].otherCPUs -= e.Busy.CPUs })
	case e.Load != nil:
		s.changeLoad(e.Load)
	case e.Grow != nil:
		s.grow(e.Grow)
	case e.Rules != nil:
		s.setRules(*e.Rules)
	}
}

// choose selects nodes that are up, at random.
func (s *simulation) choose(c *Choice) (chosen []int) {
	for _, i := range s.rng.Perm(len(s.cluster.Nodes)) {
		n, fits := &s.cluster.Nodes[i], true
		for label, value := range c.Where {
			fits = fits && n.Labels[label] == value
		}
		if fits && n.Live && n.State == balancer.Up && (c.Nodes == 0 || len(chosen) < c.Nodes) {
			chosen = append(chosen, i)
		}
	}
	return chosen
}

// stop stops the nodes at some positions for a time, or permanently if it is 0.
func (s *simulation) stop(chosen []int, d Duration) {
	for _, i := range chosen {
		n := &s.cluster.Nodes[i]
		n.Live = false
		s.nodes[n.ID].failedAt = s.cluster.Now
	}
	s.elect()
	if d > 0 {
		s.event(s.cluster.Now+time.Duration(d), func() {
			for _, i := range chosen {
				s.cluster.Nodes[i].Live, s.cluster.Nodes[i].Silent = true, 0
			}
			s.elect()
		})
	}
}

func (s *simulation) change(c *Choice, to balancer.NodeState) {
	s.during(c, func(n *balancer.Node) { n.State = to }, func(n *balancer.Node) { n.State = balancer.Up })
}

// during calls begin for the chosen nodes, and end when the choice's time is over.
func (s *simulation) during(c *Choice, begin, end func(*balancer.Node)) {
	chosen := s.choose(c)
	for _, i := range chosen {
		begin(&s.cluster.Nodes[i])
	}
	if c.For > 0 {
		s.event(s.cluster.Now+time.Duration(c.For), func() {
			for _, i := range chosen {
				end(&s.cluster.Nodes[i])
			}
		})
	}
}

// elect gives ranges a new leader if theirs has failed. It finds ranges without a quorum.
func (s *simulation) elect() {
	for i := range s.cluster.Ranges {
		r := &s.cluster.Ranges[i]
		voters, live := 0, 0
		elected := ids.NodeID(0)
		for _, rep := range r.Desc.Replicas {
			if rep.Learner {
				continue
			}
			voters++
			if s.node(rep.Node).Live {
				live++
				if elected == 0 || s.rng.IntN(live) == 0 {
					elected = rep.Node
				}
			}
		}
		switch {
		case live < voters/2+1:
			if r.Leader != 0 {
				s.result.lostQuorum(r.Desc.ID, s.couldNotHelp(r))
			}
			r.Leader = 0
		case r.Leader == 0 || !s.node(r.Leader).Live:
			r.Leader, r.LeaderSince = elected, s.cluster.Now
		}
	}
}

// couldNotHelp reports whether a range was placed as well as possible and lost its quorum all the same. Its
// dead voters then failed within the time of a repair. And they do not share a value of the first label,
// unless all nodes do.
func (s *simulation) couldNotHelp(r *balancer.Range) bool {
	const repairTime = time.Hour
	first, last := time.Duration(math.MaxInt64), time.Duration(0)
	seen := map[string]bool{}
	for _, rep := range r.Desc.Replicas {
		n := s.node(rep.Node)
		if rep.Learner || n.Live {
			continue
		}
		failed := s.nodes[rep.Node].failedAt
		first, last = min(first, failed), max(last, failed)
		if label := s.firstLabel(); label != "" {
			if seen[n.Labels[label]] {
				return false
			}
			seen[n.Labels[label]] = true
		}
	}
	return last-first < repairTime
}

// firstLabel returns the widest label that has at least as many values as a range has replicas.
func (s *simulation) firstLabel() string {
	replicas := s.Settings.forBalancer().Effective().Replicas
	for _, g := range s.Nodes {
		for _, l := range g.Labels {
			if len(l.Values) >= replicas {
				return l.Name
			}
		}
	}
	return ""
}

// some returns neighbouring user ranges, as many as the change affects.
func (s *simulation) some(c *Change) []balancer.Range {
	user := s.cluster.Ranges[min(2, len(s.cluster.Ranges)):]
	count := int(c.Ranges)
	if c.Ranges < 1 {
		count = int(math.Ceil(float64(c.Ranges) * float64(len(user))))
	}
	count = min(count, len(user))
	from := s.rng.IntN(len(user) - count + 1)
	return user[from : from+count]
}

func (s *simulation) changeLoad(c *Change) {
	var changed ids.Span // of adjacent ranges, which may have been split or merged by the time the load ends
	for i, ranges := 0, s.some(c); i < len(ranges); i++ {
		s.setLoad(&ranges[i], rates{c.Writes.pick(s.rng), c.Reads.pick(s.rng)}, c.For == 0)
		changed = ids.Span{Start: ranges[0].Desc.Span.Start, End: ranges[i].Desc.Span.End}
	}
	if c.For > 0 {
		s.event(s.cluster.Now+time.Duration(c.For), func() { s.restoreLoad(changed) })
	}
}

func (s *simulation) setLoad(r *balancer.Range, load rates, permanent bool) {
	s.distribute(r, func(g *segment, share float64) {
		if g.load = load.times(share); permanent {
			g.normal = g.load
		}
	})
}

// restoreLoad ends the temporary load of a span.
func (s *simulation) restoreLoad(span ids.Span) {
	for i := range s.cluster.Ranges {
		segments := s.shardOf(&s.cluster.Ranges[i]).segments
		for j := range segments {
			if g := &segments[j]; g.span.Overlaps(span) {
				g.load = g.normal
			}
		}
	}
}

func (s *simulation) grow(c *Change) {
	for i, ranges := 0, s.some(c); i < len(ranges); i++ {
		size := c.Size.pick(s.rng)
		s.distribute(&ranges[i], func(g *segment, share float64) { g.size, g.oldHistory, g.newHistory = size*share, 0, 0 })
	}
}

// distribute calls set with each segment of a range and its share. A range between data sets gets its first segment.
func (s *simulation) distribute(r *balancer.Range, set func(g *segment, share float64)) {
	h := s.shardOf(r)
	if len(h.segments) == 0 {
		h.segments = []segment{newDirectory(r.Desc.Span, 0, 0, rates{})}
	}
	h.distribute(set)
}

// drift changes the load of some ranges.
func (s *simulation) drift() {
	for range int(float64(s.Ranges.Drift) * float64(len(s.cluster.Ranges))) {
		r := &s.cluster.Ranges[1+s.rng.IntN(len(s.cluster.Ranges)-1)]
		s.setLoad(r, rates{s.Ranges.Writes.pick(s.rng), s.Ranges.Reads.pick(s.rng)}, true)
	}
}
