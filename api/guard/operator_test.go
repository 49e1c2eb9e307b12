package guard

import (
	"context"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/authpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// call returns what a user gets if the service responds with resp.
func (w *world) call(user, method string, req, resp proto.Message) (any, error) {
	return w.g.Unary(w.as(user), RuleOf(method), req, func(context.Context, any) (any, error) { return resp, nil })
}

func TestOperatorRequests(t *testing.T) {
	w := newWorld(t)
	w.User("operator", auth.OperatorRole)
	check := func(method string, req proto.Message, allowed bool) {
		t.Helper()
		want := codes.PermissionDenied
		if allowed {
			want = codes.OK
		}
		if _, err := w.call("operator", method, req, &pontoonpb.Recorded{}); status.Code(err) != want {
			t.Errorf("%s %v: got %v, want %v", method, req, err, want)
		}
		if _, err := w.call("root", method, req, &pontoonpb.Recorded{}); err != nil {
			t.Errorf("%s %v as root: %v", method, req, err)
		}
	}
	const plan, put = pontoonpb.Admin_Plan_FullMethodName, pontoonpb.Admin_SettingPut_FullMethodName
	for name, allowed := range map[string]bool{
		"balance": true, "leaders": true, "paused": true, "replication": true, "rules": true, "rule//app/": true,
		"backup/s3://elsewhere": false, "quota/prefix//app/": false, "custom": false, "balance/x": false, "": false,
	} {
		settings := []*pontoonpb.SettingRecord{{Name: name}}
		check(put, settings[0], allowed)
		check(plan, &pontoonpb.PlanQuery{SupposeSettings: settings}, allowed)
		check(plan, &pontoonpb.PlanQuery{Rules: &pontoonpb.RuleQuery{Suppose: settings}}, allowed)
	}
	for _, force := range []bool{false, true} {
		removal := &pontoonpb.SetNodeState{Node: 1, State: pontoonpb.NodeState_NODE_GONE, Force: force}
		check(pontoonpb.Admin_NodeState_FullMethodName, removal, !force)
		check(plan, &pontoonpb.PlanQuery{Suppose: removal}, !force)
	}
	check(put, &pontoonpb.SettingRecord{Name: "balance", FencingToken: 1}, false)
	check(plan, &pontoonpb.PlanQuery{AwaitNode: 1}, true)
	check(plan, &pontoonpb.PlanQuery{AwaitNode: 1, Starting: true}, false)
}

// TestOperatorFields: a new field of these requests needs a decision, or else commands would fail for operators.
func TestOperatorFields(t *testing.T) {
	rootOnly := []protoreflect.FullName{
		"pontoonpb.PlanQuery.starting", "pontoonpb.PlanQuery.joined", "pontoonpb.SetNodeState.force",
		"pontoonpb.SettingRecord.fencing_token", "pontoonpb.SettingRecord.tenant", "pontoonpb.PlanQuery.requested_transfer",
	}
	for _, m := range []proto.Message{&pontoonpb.PlanQuery{}, &pontoonpb.SetNodeState{}, &pontoonpb.SettingRecord{}} {
		message := m.ProtoReflect().Descriptor()
		for i := range message.Fields().Len() {
			field := message.Fields().Get(i)
			if slices.Contains(operatorFields[message.Name()], field.Name()) == slices.Contains(rootOnly, field.FullName()) {
				t.Errorf("%s must be either in operatorFields or in rootOnly", field.FullName())
			}
		}
	}
}

func TestOperatorResponses(t *testing.T) {
	w := newWorld(t)
	w.User("operator", auth.OperatorRole, auth.ViewerRole) // the second role takes nothing away
	balance, quota := &pontoonpb.SettingRecord{Name: "balance"}, &pontoonpb.SettingRecord{Name: "quota/prefix/a"}
	ranges := &pontoonpb.RangeShowResponse{Range: &pontoonpb.RangeInfo{Range: &pontoonpb.Descriptor{Start: []byte("a key")}}}
	for _, tc := range []struct{ full, restricted proto.Message }{
		{
			&pontoonpb.RangeCheckResponse{Replicas: []*pontoonpb.ReplicaHash{{Node: 1, Hash: 7, Odd: true}}},
			&pontoonpb.RangeCheckResponse{Replicas: []*pontoonpb.ReplicaHash{{Node: 1, Odd: true}}},
		},
		{
			&pontoonpb.SettingsResponse{Settings: []*pontoonpb.SettingRecord{{Name: "backup/x"}, balance, {Name: "custom"}, quota}},
			&pontoonpb.SettingsResponse{Settings: []*pontoonpb.SettingRecord{balance, quota}, Partial: true},
		},
		{&pontoonpb.OverviewResponse{}, &pontoonpb.OverviewResponse{Operator: true}},
		{ranges, ranges},
	} {
		original := proto.Clone(tc.full)
		got, err := w.call("operator", pontoonpb.Admin_Overview_FullMethodName, &pontoonpb.OverviewRequest{}, tc.full)
		if err != nil || !proto.Equal(got.(proto.Message), tc.restricted) {
			t.Errorf("an operator gets %v and %v, want %v", got, err, tc.restricted)
		}
		got, err = w.call("root", pontoonpb.Admin_Overview_FullMethodName, &pontoonpb.OverviewRequest{}, tc.full)
		if err != nil || !proto.Equal(got.(proto.Message), original) {
			t.Errorf("root gets %v and %v, want %v", got, err, original)
		}
	}
}

// TestStoredOperatorRole: the users of a role that had the name before an upgrade gain nothing.
func TestStoredOperatorRole(t *testing.T) {
	w := newWorld(t)
	w.Grant(auth.OperatorRole, authpb.Permission_READ, "a", "")
	w.User("old", auth.OperatorRole)
	_, err := w.call("old", pontoonpb.Admin_JobEnd_FullMethodName, &pontoonpb.EndJob{}, &pontoonpb.Recorded{})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("got %v, want a denial", err)
	}
}
