package placement

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/internal/setting"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// storeLimits proposes the plan's limits of the nodes' shares, if they differ from the stored ones. A proposal that fails
// is repeated after the next plan.
func (s *Service) storeLimits(plan *balancer.Plan) {
	value := plan.Trends.Limits.Encode()
	s.mu.Lock()
	stored, _ := s.mu.catalog.Setting(setting.Shares)
	s.mu.Unlock()
	if bytes.Equal(value, stored) {
		return
	}
	s.proposeAsync(&pontoonpb.PlacementCommand{Kind: &pontoonpb.PlacementCommand_PutSetting{
		PutSetting: &pontoonpb.SettingRecord{Name: setting.Shares, Value: value},
	}}, func(r catalog.Result) {
		s.log.Info("changed the limits of the nodes' shares", zap.ByteString("limits", value), zap.Error(r.Err))
	})
}
