package watch

import (
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// Reading history yields to writers. While CPUs are short and the cluster is written to, a watcher far behind pauses
// between passes (reads of history). The pause is short, and the watcher still advances four times as fast as
// the writers. So if reads are fast, a watcher that is 30 s behind catches up within 10 s.
// A watcher that has almost caught up (see fanIn.withinReach) does not pause.

// elastic is the pause of one catch-up. It belongs to the catch-up's holder.
type elastic struct {
	current ids.Revision // the current revision after the last pass that took at least restWorth
	at      time.Time    // when that was
	until   time.Time
}

const (
	// restFactorMax is the longest pause, in multiples of the pass: the pass then takes one sixteenth of the
	// time.
	restFactorMax = 15
	// restMax is the longest pause of all. It is well below history.WindowKept, so that the watcher's outline stays cached.
	restMax = time.Second
	// restWorth is the duration of the shortest pass that is followed by a pause.
	restWorth = 2 * time.Millisecond
	// gainPercent is the speed of a watcher that pauses, in percent of the speed of the writers.
	gainPercent = 400
)

// passed sets the pause after a pass that advanced by moved revisions. short means that CPUs are short.
func (e *elastic) passed(took time.Duration, moved, current ids.Revision, short bool) {
	if took < restWorth {
		return
	}
	now := time.Now()
	written, since, first := current-e.current, now.Sub(e.at), e.at.IsZero()
	e.current, e.at = current, now
	if first || !short || written <= 0 {
		return
	}
	period := time.Duration(float64(since) * float64(moved) / float64(written) * 100 / gainPercent)
	e.until = now.Add(min(max(0, period-took), restFactorMax*took, restMax))
}
