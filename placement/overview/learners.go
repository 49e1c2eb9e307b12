package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// unfilledLearner adds the problem of a learner member that has no space for the ranges that it still lacks. It can
// then not be promoted.
func (p *problems) unfilledLearner(n *balancer.Node) {
	if !ids.IsLearner(n.Labels) || n.State >= balancer.Leaving || n.CapacityBytes == 0 {
		return
	}
	set := p.Cluster.Settings.Effective()
	var lacking []uint64
	var bytes float64
	for i := range p.Cluster.Ranges {
		r := &p.Cluster.Ranges[i]
		if _, has := r.Desc.On(n.ID); !has && set.Rules.Of(r.Desc).Allows(n.Labels) {
			lacking = append(lacking, uint64(r.Desc.ID))
			bytes += float64(n.SpaceFor(r))
		}
	}
	// Below freeMin it gets no further copy. The last one may take it a little lower.
	spare := float64(n.FreeBytes) - set.FreeMin*float64(n.CapacityBytes)
	room := space.Room(n.CapacityBytes, n.FreeBytes, set.FreeMin)
	if len(lacking) == 0 || spare >= 0 && bytes <= room {
		return
	}
	name := p.name(n.ID)
	missing := humanize.Bytes(uint64(bytes - min(spare, room)))
	text := fmt.Sprintf("the learner %s cannot be filled: it needs about %s more space for %s",
		name, missing, humanize.GroupedCount(len(lacking), "range"))
	p.addOf(problem.LearnerNoSpace.On(n.ID, text, "NODE", name), lacking[:min(len(lacking), rangesNamed)], len(lacking), 0)
}
