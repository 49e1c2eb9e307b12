package overview

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

func TestAdvice(t *testing.T) {
	follows := balancer.Settings{FollowMembers: true}
	for _, tc := range []struct {
		members, joined int
		set             balancer.Settings
		text, remedy    string // empty: no advice
	}{
		{members: 1}, {members: 3}, {members: 4},
		{members: 2, set: follows}, {members: 5, set: follows}, {members: 6, set: follows},
		{members: 2, text: "one replica", remedy: "replicas=auto`"},
		{members: 5, text: "tolerates 1 node failure; etcd with 5 members tolerates 2", remedy: "replicas=auto`"},
		{members: 9, text: "etcd with 9 members", remedy: "replicas=auto`"},
		{members: 5, joined: 4, text: "etcd with 5 members", remedy: "replicas=auto`"},
		{members: 3, joined: 6}, {members: 3, joined: 6, set: follows}, {members: 9, set: follows},
		{members: 3, set: balancer.Settings{Replicas: 2}}, {members: 7, set: balancer.Settings{Replicas: 3}},
		{members: 5, set: balancer.Settings{PlacementReplicas: 3}},
	} {
		c := &balancer.Cluster{Nodes: make([]balancer.Node, tc.members+tc.joined), Settings: tc.set}
		for i := range tc.joined {
			c.Nodes[i].Labels = map[string]string{ids.JoinedLabel: "true"}
		}
		got := Advice(c)
		if len(got) != b2i(tc.text != "") ||
			len(got) == 1 && !(strings.Contains(got[0].Text, tc.text) && strings.HasSuffix(got[0].Remedy, tc.remedy)) {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}

// TestAdviceIsNoProblem: an upgraded cluster of five nodes stays healthy for scripts.
func TestAdviceIsNoProblem(t *testing.T) {
	s := parseState(t, "n1\nn2\nn3\nn4\nn5\nrange 3 a b n1* n2 n3")
	if o := Make(s, nil); len(o.Advice) != 1 || len(o.Problems) != 0 {
		t.Errorf("advice %v, problems %v", o.Advice, o.Problems)
	}
}
