package trend

import (
	"encoding/json"
	"maps"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// FactorMin is the lowest Limit.Factor.
const FactorMin = 0.01

// Limit reduces a node's share of the replicas, because it could not serve the share that its disk gives it.
type Limit struct {
	// Factor multiplies the size of the node's disk when shares are computed.
	Factor float64 `json:"factor"`
	// CPUs is how many the node had then. The limit ends when it gets more.
	CPUs float64 `json:"cpus"`
	// NeededAt is the last time at which a full share would have strained the node. It is on the planner's clock, so a
	// new placement leader starts over.
	NeededAt time.Duration `json:"-"`
}

// Limits are stored as a cluster setting. If a new placement leader forgot them, it would move the replicas back during
// a lull, and off again under the next load.
type Limits map[ids.NodeID]Limit

// ParseLimits reads stored limits. It ignores invalid ones.
func ParseLimits(raw []byte) (limits Limits) {
	if json.Unmarshal(raw, &limits) != nil {
		return nil
	}
	maps.DeleteFunc(limits, func(_ ids.NodeID, l Limit) bool { return l.Factor < FactorMin || l.Factor > 1 })
	for id, l := range limits {
		l.NeededAt = Never
		limits[id] = l
	}
	return limits
}

// Encode returns the value of the setting, which is empty if there are no limits.
func (l Limits) Encode() []byte {
	if len(l) == 0 {
		return nil
	}
	raw, _ := json.Marshal(l) // all numbers are finite
	return raw
}

// SetLimit limits a node's share from now on.
func (t *Trends) SetLimit(id ids.NodeID, factor, cpus float64) {
	if t.Limits == nil {
		t.Limits = Limits{}
	}
	t.Limits[id] = Limit{Factor: factor, CPUs: cpus, NeededAt: t.At}
}

// WithLimits returns a copy of the trends that has the stored limits, which it takes over. t may be nil.
func (t *Trends) WithLimits(stored Limits) *Trends {
	if t == nil {
		return Resume(stored)
	}
	for id, limit := range stored {
		if known, ok := t.Limits[id]; ok {
			limit.NeededAt = known.NeededAt
			stored[id] = limit
		}
	}
	next := *t
	next.Limits = stored
	return &next
}

// Factor returns the factor of a node's share.
func (l Limits) Factor(id ids.NodeID) float64 {
	if limit, ok := l[id]; ok {
		return limit.Factor
	}
	return 1
}
