package overview

import (
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// leaders says where the leaders of ranges belong, and why. It is nil if that is unknown.
func (s *State) leaders() *pontoonpb.LeaderState {
	set := &s.Cluster.Settings
	if s.Leader == 0 || set.LeaderPolicy == balancer.LeadersAuto {
		return nil
	}
	out := &pontoonpb.LeaderState{
		Spread: set.LeaderPolicy == balancer.LeadersSpread, Automatic: set.Automatic,
	}
	switch {
	case out.Spread && out.Automatic:
		out.Why = set.Why
		out.Text = "spread, because " + out.Why
	case out.Spread:
		out.Text = "spread"
	default:
		out.Text, out.Why = s.colocated(out.Automatic)
	}
	if out.Automatic {
		out.Text += " (automatic)"
	} else {
		out.Text += " (fixed leader policy)"
	}
	out.Text += zoneText(set)
	return out
}

// colocated describes leaders that belong on the sequencer's node. It can lead only the ranges that it holds.
func (s *State) colocated(automatic bool) (text, why string) {
	name, joint := s.name(s.Leader), ", which "
	text = "colocated on " + name
	if h, all := s.view().held[s.Leader], len(s.Cluster.Ranges); h != nil && h.leaders < all && !s.Listening {
		text += fmt.Sprintf(" where possible: it leads %s of %s", humanize.Number(h.leaders),
			humanize.GroupedCount(all, "range"))
		joint = " and "
	}
	for i := range s.Cluster.Nodes {
		if n := &s.Cluster.Nodes[i]; automatic && n.ID == s.Leader && n.CPUs > 0 {
			used := fmt.Sprintf("uses %.0f%% CPU", 100*n.UsedCPUs/n.CPUs)
			return text + joint + used, name + " " + used
		}
	}
	return text, ""
}

// leadersNews returns the text of the event for a change of the leader policy.
func (s *State) leadersNews() string {
	set := &s.Cluster.Settings
	text := "leaders are colocated on one node"
	if set.LeaderPolicy == balancer.LeadersSpread {
		text = "leaders are spread across nodes"
	}
	if set.Automatic && set.Why != "" {
		text += ", because " + set.Why
	}
	return text
}
