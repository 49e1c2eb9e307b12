package balancer

import "slices"

// A range of a strict rule gets no new replica on a barred node, even if it then stays under-replicated. The replicas that
// it has there stay until eligible nodes replace them. This is a property of the range and not of its pool, which it may
// share with lease ranges, and with those of rules that fall back.

// noEligibleNode is the refusal of a copy that only a barred node could take.
const noEligibleNode = "no other node that the range's rule allows can accept a replica: " +
	"add or label a node, or set the rule with --fallback"

// excludes reports whether node n must not get a new replica of range i.
func (s *survey) excludes(i, n int32) bool { return s.marks[i]&strict != 0 && s.pools[i].bars(n) }

// permitted returns the best place that a search has found for range i, or none if the range must not go there. Searches
// prefer any eligible node to a barred one, so there is no other place either.
func (s *survey) permitted(i int32, best spot) spot {
	if s.excludes(i, best.node) {
		return spot{key: keyNone}
	}
	return best
}

// withholds reports whether only its rule keeps a range from getting a replica that it lacks.
func (s *survey) withholds(g *group) bool {
	others := slices.Concat(g.stay, g.learners)
	best := g.pool.find(others)
	return len(others) < g.target && best.exists() && s.excludes(g.i, best.node)
}

// confined reports whether range i has a voter on a barred node, and nowhere to move it.
func (s *survey) confined(i int32, voters []int32) bool {
	o := s.pools[i]
	return s.marks[i]&strict != 0 && o.misplaced(voters) > 0 && !o.places.findAmong(o.allowed, voters).exists()
}
