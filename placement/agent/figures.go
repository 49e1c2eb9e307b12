package agent

import (
	"encoding/json"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// figures adds the use of the CPUs, rates, sizes, and the copies in flight.
func (r *reporter) figures(m *pontoonpb.NodeReport) {
	a := r.a
	m.Rates = a.deps.Rates()
	m.UsedCpus, m.Cpus = a.deps.CPUs()
	m.DataBytes = uint64(a.engine.Metrics().DiskBytes)
	for _, s := range a.deps.Sending() {
		m.Snapshots = append(m.Snapshots, &pontoonpb.SnapshotProgress{
			RangeId: uint64(s.Range), To: uint64(s.To), DoneBytes: uint64(s.Done), TotalBytes: uint64(s.Total),
			SinceMs: time.Since(s.Since).Milliseconds(),
		})
	}
	if m.CapacityBytes == 0 {
		return
	}
	if !r.growth.loaded {
		value, _, err := a.engine.GetNodeValue(growthName)
		if err != nil {
			a.log.Info("failed to load the disk usage history", zap.Error(err))
		}
		r.growth.load(value)
	}
	r.growth.reserves = a.engine.Deletion.Reserved()
	now := time.Now()
	if r.growth.note(now, m.CapacityBytes, m.CapacityBytes-min(m.FreeBytes, m.CapacityBytes)) {
		if err := a.engine.SetNodeValue(growthName, r.growth.value()); err != nil {
			a.log.Info("failed to save the disk usage history", zap.Error(err))
		}
	}
	perSecond, over := r.growth.rate(now)
	m.Growth, m.GrowthSeconds = perSecond, int64(over.Seconds())
}

const (
	// growthName is the name of the node-local value that has the samples of growth.
	growthName = "growth"
	// A sample is taken each growthEvery and kept for growthFor. Less than growthLeast says nothing about the
	// days to come, because compactions change the size as well.
	growthEvery = time.Hour
	growthFor   = 7 * 24 * time.Hour
	growthLeast = time.Hour
)

// growth knows how fast a disk fills. The samples survive restarts.
type growth struct {
	loaded   bool
	samples  []growthSample // the oldest first
	last     uint64         // used at the last report
	reserves bool           // the used space includes the cost of deletion
}

type growthSample struct {
	Unix     int64  `json:"unix"`
	Capacity uint64 `json:"capacity"`
	Used     uint64 `json:"used"`
	Reserves bool   `json:"reserves,omitempty"`
}

// continues reports whether a sample can be compared with the one before.
func (s growthSample) continues(last growthSample) bool {
	return s.Capacity == last.Capacity && s.Reserves == last.Reserves && s.Unix >= last.Unix
}

func (g *growth) load(value []byte) {
	g.loaded = true
	if json.Unmarshal(value, &g.samples) != nil {
		g.samples = nil // there are none yet, or a later release has written them in another form
	}
}

func (g *growth) value() []byte {
	value, _ := json.Marshal(g.samples) // numbers always have a JSON form
	return value
}

// note takes what is used now. It returns true if there is a new sample. On another disk, with another
// quota, or once the cost of deletion counts, the samples are reset.
func (g *growth) note(now time.Time, capacity, used uint64) bool {
	g.last = used
	n := len(g.samples)
	sample := growthSample{Unix: now.Unix(), Capacity: capacity, Used: used, Reserves: g.reserves}
	if n > 0 && !sample.continues(g.samples[n-1]) {
		g.samples, n = nil, 0
	}
	if n > 0 && now.Unix()-g.samples[n-1].Unix < int64(growthEvery.Seconds()) {
		return false
	}
	g.samples = append(g.samples, sample)
	for len(g.samples) > 1 && now.Unix()-g.samples[0].Unix > int64(growthFor.Seconds()) {
		g.samples = g.samples[1:]
	}
	return true
}

// rate returns the growth in bytes per second, and the time over which it was measured. 0: it is not
// known yet.
func (g *growth) rate(now time.Time) (perSecond float64, over time.Duration) {
	if len(g.samples) == 0 {
		return 0, 0
	}
	first := g.samples[0]
	if over = now.Sub(time.Unix(first.Unix, 0)); over < growthLeast {
		return 0, 0
	}
	return (float64(g.last) - float64(first.Used)) / over.Seconds(), over
}
