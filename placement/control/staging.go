package control

import (
	"bytes"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/internal/space"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// staging is the placement leader's state for the limit of range sizes; see space.Disk.Staging.
type staging struct {
	recorder space.Recorder
	// least is the smallest staging space as of the last plan, or 0 if none limits a range.
	least uint64
}

// recordStaging proposes the nodes' staging space if it has changed. A proposal that is lost is made again.
func (s *Service) recordStaging(c *balancer.Cluster) {
	least := c.RangeLimit().Stored
	disks := map[ids.NodeID]space.Disk{}
	for i := range c.Nodes {
		if n := &c.Nodes[i]; c.Settings.OnDemand && n.State != balancer.Gone {
			disks[n.ID] = n.Disk()
		}
	}
	stored, _ := s.replica.Catalog().Setting(setting.Staging)

	s.reports.mu.Lock()
	s.reports.staging.least = least
	value := s.reports.staging.recorder.Update(c.Now, space.ParseRecords(stored), disks).Encode()
	s.reports.mu.Unlock()
	if bytes.Equal(value, stored) {
		return
	}
	s.replica.Propose(catalog.EncodeSetting(setting.Staging, value), func(r catalog.Result) {
		s.log.Debug("recorded the nodes' staging space", zap.ByteString("staging", value), zap.Error(r.Err))
	})
}

// applyStaging adds the recorded staging space to the nodes of a snapshot.
func applyStaging(c *balancer.Cluster, stored []byte) {
	records := space.ParseRecords(stored)
	for i := range c.Nodes {
		c.Nodes[i].StagingBytes = records[c.Nodes[i].ID].Bytes
	}
}

// splitKeyAbove lowers the size above which leaders propose split keys, so that every range that exceeds some node's
// staging space has one, even if it is nearly all history.
func (s *reports) splitKeyAbove(bytes uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.staging.least == 0 {
		return bytes
	}
	return min(bytes, s.staging.least/balancer.HistoryFactor)
}
