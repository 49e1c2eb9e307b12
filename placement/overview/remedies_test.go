package overview

import (
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestNoRestartOfRefusedNode(t *testing.T) {
	for rest, want := range map[string]string{"": "follow the remedy for n3", " silent=9s\nalone": "salvage --rewind"} {
		s := parseState(t, "n1 zone=a\nn3 zone=c silent=9s\nrange 3 - max n1* n2 n3\nn2 zone=b"+rest)
		found := []*pontoonpb.NodeProblem{{Kind: problem.OldDisk.Name, Node: 3, Text: "it is refused", Remedy: "replace it"}}
		s.Nodes[0].Report.Problems = found
		o := Make(s, nil)
		AddReported(o, 1, found, s.name)
		if got := show(o); !strings.Contains(got, want) || strings.Contains(got, "restart") {
			t.Errorf("expected %q and no restart in\n%s", want, got)
		}
	}
}

// A node's report can be older than the removal.
func TestNoFindingsAboutRemovedMember(t *testing.T) {
	for _, removed := range []bool{false, true} {
		s := parseState(t, "n1\nn2\nn3 silent=9s\nn4\nrange 3 - max n1* n2 n4")
		s.Nodes[0].Report.Problems = []*pontoonpb.NodeProblem{{Kind: problem.OldDisk.Name, Node: 3, Text: "it is refused"}}
		if removed {
			s.Cluster.Nodes[2].State = balancer.Gone
		}
		if got := show(Make(s, nil)); strings.Contains(got, "it is refused") == removed {
			t.Errorf("removed=%t:\n%s", removed, got)
		}
	}
}

func TestPartsOfUnreachableNode(t *testing.T) {
	for ranges, impact := range map[string]string{"n1* n2 n3": "1 range under-replicated", "n1* n2 n4": ""} {
		s := parseState(t, "n1\nn2\nn3 silent=9s\nn4\nrange 3 - max "+ranges)
		s.Nodes[0].Report.Links = []*pontoonpb.LinkReport{{Node: 3, Error: "dial (tcp): timeout"}}
		what, cause, got := Parts(Problems(s)[0])
		if what != "n3 unreachable for 9s" || cause != "n1: dial (tcp): timeout" || got != impact {
			t.Errorf("got %q, %q, %q", what, cause, got)
		}
	}
}

func TestDrainPreviewsStop(t *testing.T) {
	for n3, want := range map[string]string{
		"n3":           "Node failures tolerated: 1 now, 0 while n2 is stopped.",
		"n3 silent=9s": "Node failures tolerated: 0 now, 0 while n2 is stopped.",
	} {
		s := parseState(t, "n1\nn2\n"+n3+"\nrange 3 - max n1* n2 n3")
		got := Supposed(s, &pontoonpb.SetNodeState{Node: 2, State: pontoonpb.NodeState_NODE_DRAINING}, Unreplaced{}, &pontoonpb.PlanReply{})
		if !slices.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
