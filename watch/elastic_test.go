package watch

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestElastic: a watcher that pauses still advances four times as fast as the writers, and one that need not pause does not.
func TestElastic(t *testing.T) {
	for _, tc := range []struct {
		name          string
		short         bool
		writes, moved int64 // revisions: written in a second, and read in a pass
		pass          time.Duration
		least, most   float64 // share of the pass in the period
	}{
		{"processors are idle", false, 10_000, 40_000, 100 * time.Millisecond, 1, 1},
		{"nobody writes", true, 0, 40_000, 100 * time.Millisecond, 1, 1},
		{"a small pass", true, 10_000, 10, time.Millisecond, 1, 1},
		{"many write", true, 20_000, 40_000, 200 * time.Millisecond, .40, .43},
		{"few write", true, 1000, 40_000, 10 * time.Millisecond, .06, .07},
		{"few write, and passes are long", true, 10, 40_000, time.Second, .5, .52},
		{"more write than a pass brings", true, 1_000_000, 40_000, 100 * time.Millisecond, 1, 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var e elastic
				begin, pos, passes := time.Now(), int64(0), 0
				current := func() ids.Revision {
					return ids.Revision(1 + int64(time.Since(begin).Seconds()*float64(tc.writes)))
				}
				for ; passes < 20; passes++ {
					time.Sleep(tc.pass)
					pos += tc.moved
					e.passed(tc.pass, ids.Revision(tc.moved), current(), tc.short)
					time.Sleep(time.Until(e.until))
				}
				took := time.Since(begin)
				share := (time.Duration(passes) * tc.pass).Seconds() / took.Seconds()
				if share < tc.least-1e-9 || share > tc.most+1e-9 {
					t.Errorf("a pass has %.3f of the time, not %.3f to %.3f", share, tc.least, tc.most)
				}
				if share < 1-1e-9 && pos < 4*int64(current()-1) {
					t.Errorf("it pauses and gains too little: %d revisions while %d were written", pos, current())
				}
			})
		})
	}
}
