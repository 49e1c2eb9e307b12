package router

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/rangegroup"
)

func TestFreshClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w watermarks
		raise(&w.revision, 10)
		raise(&w.revision, 9)
		raise(&w.floor, 5)
		now := time.Now()
		for name, tc := range map[string]struct {
			claim       rangegroup.Claim
			found, want bool
		}{
			"current":             {rangegroup.Claim{At: now, Revision: 10, Floor: 5}, true, true},
			"missing":             {rangegroup.Claim{At: now, Revision: 10, Floor: 5}, false, false},
			"expired":             {rangegroup.Claim{At: now.Add(-freshFor), Revision: 10, Floor: 5}, true, false},
			"before a response":   {rangegroup.Claim{At: now, Revision: 9, Floor: 5}, true, false},
			"before a compaction": {rangegroup.Claim{At: now, Revision: 10, Floor: 4}, true, false},
		} {
			if got := w.fresh(tc.claim, tc.found); got != tc.want {
				t.Errorf("%s: fresh = %v", name, got)
			}
		}
	})
}
