package simulate

import (
	"bytes"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/observe/crossing"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// sampleKeysFor is how long a leader samples requests before it proposes a division.
const sampleKeysFor = 5 * time.Second

// proposeSplit returns the key that the leader of a large or busy range would propose, or nil.
func (s *simulation) proposeSplit(r *balancer.Range, splitBytes float64) []byte {
	h, splitLoad := s.shardOf(r), s.cluster.Settings.SplitLoad
	switch {
	case r.Desc.ID <= ids.SystemRange:
		return nil
	case splitLoad > 0 && r.Writes+r.Reads > splitLoad && !r.HotKey:
		return h.quantile(0.5, (*segment).cost)
	case h.liveBytes <= splitBytes && h.bytes <= balancer.HistoryFactor*splitBytes:
		return nil
	case s.Duration > 0: // a real leader only estimates the middle
		return h.quantile(0.4+0.2*s.rng.Float64(), (*segment).bytes)
	}
	return h.quantile(0.5, (*segment).bytes)
}

// proposeDivisions answers a plan's requests for divisions.
func (s *simulation) proposeDivisions(plan *balancer.Plan) {
	for i := range s.cluster.Ranges {
		r := &s.cluster.Ranges[i]
		h, pieces := s.shardOf(r), plan.Divide[r.Desc.ID]
		switch {
		case pieces == 0:
			h.samplingSince, r.Division = 0, nil
		case h.samplingSince == 0:
			h.samplingSince = s.cluster.Now
		case s.cluster.Now-h.samplingSince >= sampleKeysFor:
			r.Division = h.division(pieces)
		}
	}
}

// division returns the keys between pieces of equal cost.
func (h *shard) division(pieces int) *cost.Division {
	var keys [][]byte
	for i := 1; i < pieces; i++ {
		key := h.quantile(float64(i)/float64(pieces), (*segment).cost)
		if key == nil {
			return &cost.Division{Obstacle: cost.Unsampled}
		}
		keys = append(keys, key)
	}
	if h.crossingCost(keys) > crossing.Max*h.cost {
		return &cost.Division{Obstacle: cost.Crossed}
	}
	return &cost.Division{Keys: slices.CompactFunc(keys, bytes.Equal)}
}
