package overview

import (
	"fmt"
	"testing"
)

func TestDiskWarning(t *testing.T) {
	const warned = "disk nearly full: n3 %d%% (above %d%%, a node receives no new replicas)"
	for _, tc := range []struct {
		node          string
		free          uint64 // of 100 bytes
		freeMin       float64
		want, verdict string
	}{
		{"n3", 16, 0, "", "All is well."},
		{"n3", 15, 0, fmt.Sprintf(warned, 85, 90), "No problems, but a disk is nearly full."},
		{"n3", 9, 0.02, fmt.Sprintf(warned, 91, 98), "No problems, but a disk is nearly full."},
		{"n3", 29, 0.3, fmt.Sprintf(warned, 71, 70), "No problems, but a disk is nearly full."},
		{"n3 draining", 15, 0, fmt.Sprintf(warned, 85, 90), "1 problem"},
		{"n3 full", 1, 0, "", "1 problem"},
		{"n3 gone", 1, 0, "", "All is well."},
	} {
		s := parseState(t, "n1\nn2\n"+tc.node+"\nn4\nrange 3 a z n1* n2 n4")
		s.Cluster.Nodes[2].CapacityBytes, s.Cluster.Nodes[2].FreeBytes = 100, tc.free
		s.Cluster.Settings.FreeMin = tc.freeMin
		o, got := Make(s, nil), ""
		for _, w := range o.Warnings {
			got += w.Text
		}
		if got != tc.want || o.Verdict != tc.verdict || o.Nodes[2].NearlyFull != (tc.want != "") || o.Nodes[0].NearlyFull {
			t.Errorf("%+v: warning %q, verdict %q, nodes %v", tc, got, o.Verdict, o.Nodes)
		}
	}
}
