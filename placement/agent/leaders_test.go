package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup"
)

// TestColocationBacksOff: a node whose transfers to the sequencer's node keep failing tries less and less often.
func TestColocationBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, d := newLeadership(), descriptor(8, 7)
		l.note(1, rangegroup.Led{Range: d.ID, By: 1})
		attempts := 0
		for range time.Hour / leadersPeriod {
			if l.colocationTarget(d, 2) != 0 {
				l.tried(d.ID, 2)
				attempts++
			}
			time.Sleep(leadersPeriod)
		}
		if attempts < 12 || attempts > 25 {
			t.Errorf("%d attempts in an hour, want about 20", attempts)
		}
		l.tried(d.ID, 2)
		if l.colocationTarget(d, 3) != 3 {
			t.Error("the transfer to a new sequencer's node waits too")
		}
	})
}
