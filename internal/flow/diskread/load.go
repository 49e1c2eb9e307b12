package diskread

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Utilization estimates how saturated a disk is from its mean queue depth. A disk's limits are unknown, but once it
// reaches them, the pool keeps at least depthMin reads waiting for it.
func Utilization(opsPerSecond float64, latency time.Duration) float64 {
	return min(opsPerSecond*latency.Seconds()/depthMin, 1)
}

// TakeCold returns how many reads of each range have waited for the disk since the last call. The first call starts the
// count.
func (p *Pool) TakeCold() map[ids.RangeID]int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	cold := p.mu.cold
	p.mu.cold = map[ids.RangeID]int64{}
	return cold
}
