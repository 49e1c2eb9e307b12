package balancer

import (
	"slices"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// restoreCopysets undoes the repairs for a lost node that has returned soon after. That copies each replica once. A new
// layout would not find the previous copysets, and in a large cluster copies about twice as much.
func (p *Planner) restoreCopysets() {
	for i := range int32(len(p.ranges)) {
		t, o := p.ranges[i].trend, p.survey.pools[i]
		switch {
		case t == nil:
			return
		case t.Before == nil:
			if len(p.ledger.absent) > 0 && p.survey.marks[i]&(misreplicated|sequencer) == misreplicated {
				t.Before, t.LostAt = p.votersBeforeLoss(i), p.c.Now
			}
		case p.c.Now-t.LostAt >= p.set.lull():
			t.Before = nil
		case !slices.ContainsFunc(t.Before, func(id ids.NodeID) bool { return !p.ledger.isHealthy(id) }):
			var nodes []int32
			for _, id := range t.Before {
				nodes = append(nodes, p.ledger.index[id])
			}
			slices.Sort(nodes)
			if t.Before = nil; !p.set.Paused[Replicas] && p.survey.marks[i]&unplaced == 0 && !p.ranges[i].Pinned &&
				o.hasChoice() && p.queue.admits(i, nodes, false) {
				p.queue.setGoal(i, p.ledger.newGoal(Move{Scheduler: Replicas, Reason: "returns a replica to a node that is back"}, nodes))
			}
		}
	}
}

// votersBeforeLoss returns the voters of range i if one of them is lost, and otherwise nil.
func (p *Planner) votersBeforeLoss(i int32) (voters []ids.NodeID) {
	if g := p.survey.classify(i); len(g.lost) > 0 {
		for _, n := range g.voters {
			voters = append(voters, p.ledger.nodes[n].ID)
		}
	}
	return voters
}

func (l *ledger) isHealthy(id ids.NodeID) bool {
	n, known := l.index[id]
	return known && l.nodes[n].condition == healthy
}
