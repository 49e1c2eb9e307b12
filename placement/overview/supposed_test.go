package overview

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestPreviewCountsReplacedReplicas: a preview promises only the replicas that another node can get.
func TestPreviewCountsReplacedReplicas(t *testing.T) {
	const gone, leaving = pontoonpb.NodeState_NODE_GONE, pontoonpb.NodeState_NODE_LEAVING
	for _, tc := range []struct {
		cluster string
		state   pontoonpb.NodeState
		want    string
	}{
		{"n3 silent=9s\nn4\nrange 3 - max n1* n2 n3", gone, "Of its 1 replica, 1 will be rebuilt"},
		{"n3 silent=9s\nrange 3 - max n1* n2 n3", gone, "Of its 1 replica, none will be rebuilt"},
		{"n3 silent=9s\nn4 silent=9s\nn5\nrange 3 - m n1* n2 n3\nrange 4 m max n1* n3 n4", gone, "Of its 2 replicas, 1 will be rebuilt"},
		{"n3\nn4\nrange 3 - max n1* n2 n3", leaving, "n3 will move its 1 replica"},
		{"n3\nrange 3 - max n1* n2 n3", leaving, "none will move to other nodes, and 1 will be dropped"},
	} {
		s := parseState(t, "n1\nn2\n"+tc.cluster)
		want := &pontoonpb.SetNodeState{Node: 3, State: tc.state}
		supposed := *s.Cluster
		supposed.Nodes = slices.Clone(supposed.Nodes)
		supposed.Nodes[2].State = balancer.NodeState(tc.state)
		unreplaced := CountUnreplaced(s.Cluster, balancer.Outcome(&supposed), Named(want))
		if got := Supposed(s, want, unreplaced, &pontoonpb.PlanReply{})[0]; !strings.Contains(got, tc.want) {
			t.Errorf("%q: got %q, want %q", tc.cluster, got, tc.want)
		}
	}
}
