package control

import (
	"encoding/json"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"go.uber.org/zap"
)

// The setting Leaders says where leaders belong with the policy `auto`. The placement leader writes it, and all nodes
// read it. It is a setting, because a new placement leader goes on from there, and earlier releases keep settings that
// they do not know.

// choiceOf reads the value of setting.Leaders. What cannot be read counts as no choice.
func choiceOf(raw []byte) (c setting.LeadersChoice) {
	if setting.Check(setting.Leaders, raw) == nil {
		_ = json.Unmarshal(raw, &c) // it may be empty
	}
	return c
}

// withChoice puts the placement leader's choice in the place of balancer.LeadersAuto.
func withChoice(set balancer.Settings, raw []byte) balancer.Settings {
	if set.LeaderPolicy != balancer.LeadersAuto {
		return set
	}
	c := choiceOf(raw)
	set.LeaderPolicy, set.Automatic, set.Why = balancer.LeadersGathered, true, c.Why
	if c.Spread {
		set.LeaderPolicy, set.Overflow, set.SpreadLoad = balancer.LeadersSpread, c.Overflow, c.Load
		set.Reserved = c.Reserved
	}
	return set
}

// chooseLeaders writes down where leaders belong, if that has changed. The next plan goes by that.
func (s *Service) chooseLeaders(h *balancer.Chooser, c *balancer.Cluster) {
	choice := s.newChoice(h, c)
	if choice == nil {
		return
	}
	value, _ := json.Marshal(choice) // it always has a JSON form
	s.replica.Propose(catalog.EncodeSetting(setting.Leaders, value), func(r catalog.Result) {
		s.log.Info("leaders belong elsewhere now", zap.Bool("spread", choice.Spread),
			zap.Bool("reserved", choice.Reserved), zap.String("why", choice.Why), zap.Error(r.Err))
	})
}

// newChoice returns nil if nothing changes. While an operator's policy holds, the choice follows it. So the
// policy `auto` begins with the leaders where they are.
func (s *Service) newChoice(h *balancer.Chooser, c *balancer.Cluster) *setting.LeadersChoice {
	policy, why := c.Settings.LeaderPolicy, "an operator had set it"
	if c.Settings.Automatic {
		policy, why = h.Choose(c)
	} else {
		*h = balancer.Chooser{}
	}
	choice := &setting.LeadersChoice{Spread: policy == balancer.LeadersSpread, Why: why}
	if set := &c.Settings; set.Automatic && choice.Spread {
		choice.Load, choice.Overflow = h.Load(), set.Overflow || h.ZoneSaturated(c)
		choice.Reserved = h.Reserves(c)
		if why == "" {
			choice.Why, choice.Load = set.Why, set.SpreadLoad
		}
	}
	k := s.replica.Catalog()
	raw, _ := k.Setting(setting.Leaders)
	old := choiceOf(raw)
	choice.Reserved = choice.Reserved && k.Has(catalog.FeatureReservedSequencer)
	unchanged := old.Spread == choice.Spread && old.Overflow == choice.Overflow && old.Reserved == choice.Reserved
	if unchanged {
		return nil
	}
	return choice
}
