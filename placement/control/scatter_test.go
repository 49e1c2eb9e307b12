package control

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestScatterWaitsForNewRanges: ranges that were just split off get no moves yet, which must not end the job.
func TestScatterWaitsForNewRanges(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes       int
		change      func(r *balancer.Range)
		moves, done bool
	}{
		"measured":                 {6, func(*balancer.Range) {}, true, false},
		"unmeasured":               {6, func(r *balancer.Range) { r.Unmeasured = true }, false, false},
		"not reported":             {6, func(r *balancer.Range) { *r = balancer.Range{Desc: r.Desc, Unmeasured: true} }, false, false},
		"unmeasured, on all nodes": {3, func(r *balancer.Range) { r.Unmeasured = true }, false, true},
	} {
		c := lopsided()
		c.Nodes, c.Settings.OnDemand = c.Nodes[:tc.nodes], true
		ranges, _ := rangesIn(c, ids.UserSpan([]byte("c"), []byte("k")))
		for _, r := range ranges {
			tc.change(r)
		}
		plan, done := scatter(c, ranges, nil)
		if moves := len(plan.Moves) > 0; moves != tc.moves || done != tc.done {
			t.Errorf("%s: moves %v, done %v; want %v, %v", name, moves, done, tc.moves, tc.done)
		}
	}
}
