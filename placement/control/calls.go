package control

import (
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Admit returns why a call must not be proposed, or nil. It also notes the release of a node that registers.
func (s *Service) Admit(c *pontoonpb.PlacementCall) error {
	if c.GetFinishUpgrade() != nil {
		return s.mayFinish()
	}
	if n := c.GetRegisterNode(); n != nil {
		s.reports.registering(s.cfg.Clock.Now(), n)
	}
	if set := c.GetSetNodeState(); len(set.GetLabels()) > 0 {
		_, err := s.relabeled(set)
		return err
	}
	return s.checkSettingsOf(c)
}

// Plan serves a query for the plan, or for the preview of a command.
func (s *Service) Plan(q *pontoonpb.PlanQuery) (reply *pontoonpb.PlanReply, _ error) {
	err := s.protect(func() (err error) {
		reply, err = s.answerPlan(q)
		return err
	})
	return reply, err
}

func (s *Service) checkSettingsOf(c *pontoonpb.PlacementCall) error {
	for _, set := range c.GetSettingsCondition().GetMore() {
		if err := s.checkSetting(set); err != nil {
			return err
		}
	}
	if set := c.GetPutSetting(); set != nil {
		return s.checkSetting(set)
	}
	for name, value := range c.GetAuth().GetSettings() {
		if err := s.checkSetting(&pontoonpb.SettingRecord{Name: name, Value: value}); err != nil {
			return err
		}
	}
	return nil
}

// IsPreview reports whether a query needs a forecast of the whole cluster, which costs up to a hundred plans.
func IsPreview(q *pontoonpb.PlanQuery) bool {
	return q.GetSuppose() != nil || len(q.GetSupposeSettings()) > 0 || len(q.GetRules().GetSuppose()) > 0
}

func (s *Service) answerPlan(q *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	switch set := q.GetSuppose(); {
	case IsPreview(q) && s.replica.Leads() && !s.warmedUp():
		return nil, s.replica.NotLeader() // the caller retries: without reports, any data would seem to fit
	case q.GetSupposeJob() != nil:
		return s.checkJob(catalog.JobFromProto(q.GetSupposeJob()))
	case len(set.GetLabels()) > 0:
		return s.previewLabels(set)
	}
	p, err := s.explain(q)
	s.reports.countPending(p.GetJobs())
	return p, err
}
