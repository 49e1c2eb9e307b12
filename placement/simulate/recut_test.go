package simulate

import (
	"fmt"
	"testing"
	"time"
)

// TestLoopWeakNodeGetsNoEqualShare: six nodes just keep up with their six ranges. A seventh node that cannot serve a seventh
// of the load must not make the cluster slower.
func TestLoopWeakNodeGetsNoEqualShare(t *testing.T) {
	events := list("events", "{at: 1s, add: {count: 3, cpus: 1}}", "{at: 15m, add: {count: 1, cpus: 0.25}}")
	workload := list("workload", fmt.Sprintf("{at: 1s, reads: %d}", 13*nodeReads/2))
	s := prepareLoop(t, 1, "nodes: [{count: 3, cpus: 1}]", "data: [{size: 32MiB}]", events, workload, "planEvery: 2s", "duration: 1h")
	s.runFor(t.Context(), Duration(time.Hour))
	atMost(t, "share of the load that is not served", s.unserved/s.offered, 0.02)
}
