package guard

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// TestViewerRequests: a viewer cannot probe for boundaries, or make the cluster work.
func TestViewerRequests(t *testing.T) {
	w := newWorld(t)
	w.User("viewer", auth.ViewerRole)
	for method, requests := range map[string][]proto.Message{
		pontoonpb.Admin_RangeShow_FullMethodName: {
			&pontoonpb.RangeShowRequest{Key: []byte("a")}, &pontoonpb.RangeShowRequest{Lease: 1},
			&pontoonpb.RangeShowRequest{RangeId: 3, CountKeys: true},
		},
		pontoonpb.Admin_RangeList_FullMethodName: {&pontoonpb.RangeListRequest{Key: []byte("a"), UserOnly: true}},
		pontoonpb.Admin_Plan_FullMethodName: {
			&pontoonpb.PlanQuery{Quotas: true}, &pontoonpb.PlanQuery{AwaitNode: 1},
			&pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{Suppose: []*pontoonpb.SettingRecord{{Name: "rule/a"}}}},
		},
	} {
		for _, req := range requests {
			if err := w.ask(w.g, w.as("viewer"), method, req); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
				t.Errorf("%s %v: %v", method, req, err)
			}
		}
	}
}

func TestViewerSeesNoKeys(t *testing.T) {
	w := newWorld(t)
	w.User("viewer", auth.ViewerRole)
	key := ids.UserKey([]byte(`se"cret`))
	d := &pontoonpb.Descriptor{Id: 3, Start: key, End: key}
	for _, resp := range []proto.Message{
		&pontoonpb.RangeShowResponse{Range: &pontoonpb.RangeInfo{Replicas: []*pontoonpb.ReplicaStatus{{Range: d}}}},
		&pontoonpb.RangesResponse{Ranges: []*pontoonpb.RangeRow{{Range: d, What: "secret"}}},
		&pontoonpb.RangesResponse{Next: "0-3-cret"},
		&pontoonpb.PlanReply{Steps: []*pontoonpb.PlanStep{{Key: key}}},
		&pontoonpb.PlanReply{Lines: []string{`node n"1 splits at ` + ids.KeyString(key)}},
		&pontoonpb.MemoryResponse{Nodes: []*pontoonpb.NodeMemory{{Lists: []*pontoonpb.MemoryFlow{{Prefix: key}}}}},
		&pontoonpb.SettingsResponse{Settings: []*pontoonpb.SettingRecord{{Name: "quota/prefix/secret"}}},
	} {
		for _, user := range []string{"viewer", "root"} { // in this order, to show that the original is intact
			got, err := w.g.Unary(w.as(user), RuleOf(pontoonpb.Admin_Overview_FullMethodName), &pontoonpb.OverviewRequest{},
				func(context.Context, any) (any, error) { return resp, nil })
			if err != nil {
				t.Fatal(err)
			}
			if raw, _ := proto.Marshal(got.(proto.Message)); strings.Contains(string(raw), "cret") != (user == "root") {
				t.Errorf("%s gets %v", user, got)
			}
		}
	}
}

// TestStoredViewerRole: the users of a role that had the name before an upgrade gain nothing, even once it is deleted.
func TestStoredViewerRole(t *testing.T) {
	w := newWorld(t)
	w.Grant(auth.ViewerRole, authpb.Permission_READ, "a", "")
	w.User("old", auth.ViewerRole)
	check := func(when string, want error) {
		t.Helper()
		_, err := w.g.Unary(w.as("old"), RuleOf(pontoonpb.Admin_Overview_FullMethodName), &pontoonpb.OverviewRequest{},
			func(context.Context, any) (any, error) { return &pontoonpb.OverviewResponse{}, nil })
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", when, err, want)
		}
	}
	check("with the stored role", rpctypes.ErrGRPCPermissionDenied)
	w.Must("RoleDelete", &pb.AuthRoleDeleteRequest{Role: auth.ViewerRole})
	check("after its deletion", rpctypes.ErrGRPCPermissionDenied)
	w.Must("UserGrantRole", &pb.AuthUserGrantRoleRequest{User: "old", Role: auth.ViewerRole})
	check("with the built-in role", nil)
	w.Must("UserRevokeRole", &pb.AuthUserRevokeRoleRequest{Name: "old", Role: auth.ViewerRole})
	check("after its revocation", rpctypes.ErrGRPCPermissionDenied)
}

func TestRedactedSpanHasOnePairOfParentheses(t *testing.T) {
	if got, want := redactText(`range 5 ("a" to "b"): 3 voters`), "range 5 (hidden): 3 voters"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
