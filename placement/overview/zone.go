package overview

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// zoneAdvice says if the sequencer cannot move to the preferred zone.
func zoneAdvice(c *balancer.Cluster) []*pontoonpb.Problem {
	if c.Settings.PreferredZone == "" {
		return nil
	}
	placement := slices.IndexFunc(c.Ranges, func(r balancer.Range) bool { return r.Desc.ID == ids.PlacementRange })
	var labeled, healthy, votes bool
	for i := range c.Nodes {
		n := &c.Nodes[i]
		if n.State == balancer.Gone || !c.Settings.Prefers(n) {
			continue
		}
		labeled, healthy = true, healthy || n.MayLead()
		if placement >= 0 && n.MayLead() {
			r, ok := c.Ranges[placement].Desc.On(n.ID)
			votes = votes || ok && !r.Learner
		}
	}
	name, value := c.Settings.PreferredLabel()
	var advice *pontoonpb.Problem
	switch {
	case !labeled:
		advice = problem.ZoneUnlabeled.New(fmt.Sprintf("preferredZone has no effect: no node has the label %s=%s", name, value))
	case !healthy:
		advice = problem.ZoneUnhealthy.New(fmt.Sprintf("no node in the preferred zone %s=%s can lead", name, value))
	case !votes && placement >= 0:
		advice = problem.ZoneNoVoter.New(fmt.Sprintf("no healthy node in the preferred zone %s=%s has a placement replica", name, value))
	default:
		return nil
	}
	return []*pontoonpb.Problem{advice}
}

// zoneText completes the description of where leaders are.
func zoneText(set *balancer.Settings) string {
	if set.PreferredZone == "" {
		return ""
	}
	name, value := set.PreferredLabel()
	text := fmt.Sprintf("; preferred zone %s=%s", name, value)
	if set.Overflow {
		text += " is saturated"
	}
	return text
}
