package balancer

// decommission moves the replicas of leaving nodes to other nodes. It first adds a learner, and finish then
// replaces the old replica by it.
func (p *Planner) decommission() {
	p.setKeys(p.fill)
	p.eachUnsettled(func(g *group) {
		if len(g.leave) == 0 {
			return
		}
		out := g.first(g.leave)
		switch {
		case len(g.stay) >= g.target:
			p.remove(g, out, p.nodes[out].title()+" is decommissioning, and the range has enough voters")
		case len(g.stay)+len(g.learners) < g.target:
			p.grow(g, p.nodes[out].title()+" is decommissioning")
		}
	})
}
