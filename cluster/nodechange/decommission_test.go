package nodechange

import (
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestDecommissionKeepsReplicas(t *testing.T) {
	const five = `{"replicas":5}`
	for name, tc := range map[string]struct {
		nodes          string // u: up, d: down, l: a learner, x: already leaving. The first is decommissioned.
		setting, value string
		now, after     uint32 // replicas in the preview; 0: it has none
		want           string
	}{
		"rule":               {"uuuuu", "rule/", five, 5, 4, `the rule for "" asks for 5 replicas, but only 4 live nodes`},
		"setting":            {"uuuuu", "balance", five, 5, 3, "the replication factor asks for 5"},
		"no preview":         {"uuuuu", "rule/a", `{"prefix":"a","replicas":5}`, 0, 0, `the rule for "a"`},
		"unusable nodes":     {"uuuuudlx", "rule/", five, 5, 4, "only 4 live nodes"},
		"enough nodes":       {"uuuuuu", "rule/", five, 0, 0, ""},
		"nothing to lose":    {"uuuu", "rule/", five, 3, 3, ""},
		"default":            {"uuu", "", "", 3, 2, ""},
		"a down node counts": {"uuud", "", "", 3, 3, "only 2 live nodes"},
		"default, one lost":  {"uuud", "", "", 3, 2, "asks for 3 replicas"},
	} {
		p := &pontoonpb.PlanReply{}
		for id, kind := range tc.nodes {
			n := &pontoonpb.NodeRecord{Id: uint64(id)}
			switch kind {
			case 'l':
				n.Labels = map[string]string{ids.LearnerLabel: "true"}
			case 'x':
				n.State = pontoonpb.NodeState_NODE_LEAVING
			}
			p.Nodes = append(p.Nodes, &pontoonpb.NodeStanding{Node: n, Live: kind != 'd'})
		}
		if tc.now > 0 {
			p.FaultTolerance = &pontoonpb.FaultTolerance{Rules: []*pontoonpb.RuleTolerance{{Replicas: tc.now}}}
			p.FaultToleranceAfter = &pontoonpb.FaultTolerance{Rules: []*pontoonpb.RuleTolerance{{Replicas: tc.after}}}
		}
		err := checkReplicasKept(p, []uint64{0}, map[string][]byte{tc.setting: []byte(tc.value)})
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}

func TestFactorNote(t *testing.T) {
	for _, tc := range []struct {
		members, node uint64 // the nodes above members have joined
		state         pontoonpb.NodeState
		want          string
	}{
		{5, 1, gone, "from 5 to 4"},
		{4, 1, pontoonpb.NodeState_NODE_LEAVING, "settings replicas=4"},
		{5, 2, gone, "removing 2 lowers"},
		{5, 1, draining, ""},
		{5, 7, gone, ""},
		{3, 1, gone, ""},
		{6, 1, gone, ""},
	} {
		var nodes []*pontoonpb.NodeStanding
		for id := uint64(1); id <= 7; id++ {
			n := &pontoonpb.NodeRecord{Id: id} // a member has no name until it starts
			if id > tc.members {
				n.Labels = map[string]string{ids.JoinedLabel: "true"}
			}
			nodes = append(nodes, &pontoonpb.NodeStanding{Node: n})
		}
		set := &pontoonpb.SetNodeState{Node: tc.node, State: tc.state}
		got := factorNote(nodes, set, []*pontoonpb.RuleTolerance{{Factor: uint32(min(tc.members, 5))}})
		if !strings.Contains(got, tc.want) || tc.want == "" && got != "" {
			t.Errorf("%+v: %q", tc, got)
		}
		if got := factorNote(nodes, set, []*pontoonpb.RuleTolerance{{Factor: 3}}); got != "" {
			t.Errorf("%+v, with replicas=3: %q", tc, got)
		}
	}
}
