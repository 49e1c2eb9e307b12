package rangegroup

import (
	"fmt"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
)

// aheadReporter reports the first range that is ahead of the sequencer. The report stays until the node restarts: writes
// to other ranges let the sequencer catch up, but do not bring back what the older disks lack.
type aheadReporter struct {
	board    *problem.Board // may be nil
	reported atomic.Bool
}

func (a *aheadReporter) report(r *Replica) {
	if a.reported.Swap(true) {
		return
	}
	p := problem.RangeAhead.New(fmt.Sprintf("range %d is ahead of the sequencer, so the data directories are from different moments", r.id))
	r.log.Error(p.Text + "; " + p.Remedy)
	if a.board != nil {
		a.board.Set(p.Kind, p)
	}
}
