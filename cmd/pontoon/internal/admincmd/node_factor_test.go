package admincmd

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestFactorNote(t *testing.T) {
	const gone, draining = pontoonpb.NodeState_NODE_GONE, pontoonpb.NodeState_NODE_DRAINING
	for _, tc := range []struct {
		members, node uint64 // the nodes above members have joined
		state         pontoonpb.NodeState
		want          string
	}{
		{5, 1, gone, "factor to 4"},
		{4, 1, pontoonpb.NodeState_NODE_LEAVING, "factor to 3"},
		{5, 1, draining, ""},
		{5, 7, gone, ""},
		{3, 1, gone, ""},
		{6, 1, gone, ""},
	} {
		var nodes []*pontoonpb.NodeStanding
		for id := uint64(1); id <= 7; id++ {
			n := &pontoonpb.NodeRecord{Id: id, Name: "n"}
			if id > tc.members {
				n.Labels = map[string]string{ids.JoinedLabel: "true"}
			}
			nodes = append(nodes, &pontoonpb.NodeStanding{Node: n})
		}
		got := factorNote(nodes, &pontoonpb.SetNodeState{Node: tc.node, State: tc.state})
		if !strings.Contains(got, tc.want) || tc.want == "" && got != "" {
			t.Errorf("%+v: %q", tc, got)
		}
	}
}
