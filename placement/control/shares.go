package control

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"go.uber.org/zap"
)

// storeLimits proposes the limits of the nodes' shares if a plan has changed them. Plans go by the stored limits, so a
// change that is lost is made again.
func (s *Service) storeLimits(c *balancer.Cluster, plan *balancer.Plan) {
	value := plan.Trends.Limits.Encode()
	if bytes.Equal(value, c.Trends.Limits.Encode()) {
		return
	}
	s.replica.Propose(catalog.EncodeSetting(setting.Shares, value), func(r catalog.Result) {
		s.log.Info("changed the limits of the nodes' shares", zap.ByteString("limits", value), zap.Error(r.Err))
	})
}
