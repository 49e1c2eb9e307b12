package agent

import (
	"time"

	"github.com/pontoon-kv/pontoon/internal/observe/cost"
	"github.com/pontoon-kv/pontoon/internal/threshold"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// sampleSeconds is how long a range is sampled for a division. Placement must keep asking meanwhile, so a shorter burst
// of load splits nothing.
var sampleSeconds = threshold.New("agent.sampleSeconds", 5, 1)

// costMeter turns the counters of a range into rates.
type costMeter struct {
	at        time.Time
	work      int64
	busy      time.Duration
	coldReads int64 // since at

	cost   smoothed
	worker float64 // the share of the time in which the range occupied a Raft worker
}

// update skips short intervals, because a busy range responds in bursts.
func (m *costMeter) update(now time.Time, s *rangegroup.Status) {
	passed := now.Sub(m.at)
	if passed < reportEvery/2 {
		return
	}
	if !m.at.IsZero() && s.Work >= m.work { // a reopened replica counts from zero
		m.cost.add(float64(s.Work-m.work+m.coldReads*cost.ColdRead) / cost.Request / passed.Seconds())
		m.worker += (max(0, min(float64(s.Raft.Busy-m.busy)/float64(passed), 1)) - m.worker) / 2
	}
	m.at, m.work, m.busy, m.coldReads = now, s.Work, s.Raft.Busy, 0
}

// division is the state of placement's request to divide a range. The zero value means no request.
type division struct {
	pieces int
	since  time.Time
	result *pontoonpb.Division // of the last complete sampling
}

// divide samples a range for as long as placement asks for it, and reports the newest result.
func (r *reporter) divide(d *division, p *pontoonpb.RangeReport, s *rangegroup.Status) {
	id, pieces := s.Descriptor.ID, min(int(r.divisions[p.RangeId]), cost.PiecesMax)
	window := time.Duration(sampleSeconds.Get()) * time.Second
	restart := func() {
		d.pieces, d.since = pieces, time.Now()
		r.a.ranges.LoadSampler(id).Restart(1 + int64((p.Writes+p.Reads)*window.Seconds()))
	}
	switch {
	case pieces == 0 && d.pieces > 0:
		*d = division{}
		r.a.ranges.LoadSampler(id).Restart(0)
	case pieces > d.pieces: // placement could not tell that the last result has too few keys only because it asked for fewer
		d.result = nil
		restart()
	case pieces > 0 && time.Since(d.since) >= window:
		// The number of pieces comes from noisy figures, so a lower one counts only once it has lasted for a window.
		found := r.a.ranges.LoadSampler(id).Divide(d.pieces)
		d.result = &pontoonpb.Division{Keys: found.Keys, Obstacle: found.Obstacle}
		restart()
	}
	p.Division = d.result
}
