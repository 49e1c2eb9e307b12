package api

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// remedySteps has, for each step that a remedy names, the method that it needs, and for SettingPut a setting's name.
// A step without a method works on files.
var remedySteps = map[string]string{
	"pontoon adopt":                  "LeaseOwners/GrantOwned",
	"pontoon backup create":          "Admin/SettingPut backup/request",
	"pontoon backup schedule":        "Admin/SettingPut backup/schedule",
	"pontoon balance resume":         "Admin/SettingPut balance",
	"pontoon balance settings":       "Admin/SettingPut balance",
	"pontoon cluster finish-upgrade": "Admin/FinishUpgrade",
	"pontoon cluster retention":      "Admin/RetentionSet",
	"pontoon cluster settings":       "Admin/SettingPut custom",
	"pontoon cluster status":         "Admin/Overview",
	"pontoon debug bundle":           "Admin/NodeDebug",
	"pontoon debug memory":           "Admin/Memory",
	"pontoon keys du":                "Admin/Keys",
	"pontoon node decommission":      "Admin/NodeState",
	"pontoon node drain":             "Admin/NodeState",
	"pontoon node list":              "Admin/Overview",
	"pontoon node undrain":           "Admin/NodeState",
	"pontoon quota list":             "Admin/Plan",
	"pontoon quota set":              "Admin/SettingPut quota/a",
	"pontoon range check":            "Admin/RangeCheck",
	"pontoon range explain":          "Admin/Plan",
	"pontoon range recover":          "Recovery/RangeRecover",
	"pontoon rule list":              "Admin/Plan",
	"pontoon rule set":               "Admin/SettingPut rule/a",
	"pontoon salvage":                "",
	"pontoon tenant delete":          "Tenants/TenantDelete",
	"pontoon tenant set":             "Admin/SettingPut quota/a",
	"etcdctl auth enable":            "Auth/AuthEnable",
	"etcdctl member add":             "Cluster/MemberAdd",
	"etcdctl member remove":          "Cluster/MemberRemove",
	"etcdctl member update":          "Cluster/MemberUpdate",
	"etcdctl move-leader":            "Maintenance/MoveLeader",
	"compact":                        "KV/Compact",
}

var remedyStep = regexp.MustCompile(`pontoon (adopt|salvage)|(pontoon|etcdctl) [a-z-]+( [a-z-]+)?|\bcompact\b`)

// TestOperatorIsToldThatRootIsNeeded: etcd's plain denial would have the command line suggest the operator role.
func TestOperatorIsToldThatRootIsNeeded(t *testing.T) {
	g, ctx := runForOperator(t)
	for _, m := range g.methods(t) {
		switch m.name {
		case pontoonpb.Admin_Audit_FullMethodName, pontoonpb.Recovery_RecoveryPlan_FullMethodName, pontoonpb.Admin_SnapshotSave_FullMethodName:
			if err := m.call(ctx, g.conn, m.least()); !strings.Contains(fmt.Sprint(err), "requires the root role") {
				t.Errorf("%s: %s", m.name, err)
			}
		case pb.Cluster_MemberRemove_FullMethodName:
			if err := m.call(ctx, g.conn, m.least()); !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) {
				t.Errorf("%s: got %s, want etcd's error", m.name, err)
			}
		}
	}
}

// TestOperatorCanFollowRemedies: each clause of a remedy says that it requires the root role if the guard denies one of
// its steps to an operator, and only then.
func TestOperatorCanFollowRemedies(t *testing.T) {
	g, ctx := runForOperator(t)
	denied := func(step string) bool {
		needs, known := remedySteps[step]
		if known && needs == "" {
			return false
		}
		method, setting, _ := strings.Cut(needs, " ")
		for _, m := range g.methods(t) {
			if strings.HasSuffix(m.name, "."+method) {
				req := m.least()
				if record, ok := req.(*pontoonpb.SettingRecord); ok {
					record.Name = setting
				}
				return strings.Contains(fmt.Sprint(m.call(ctx, g.conn, req)), "permission denied")
			}
		}
		t.Fatalf("a remedy names %q: add it to remedySteps, with its method", step)
		return false
	}
	for _, k := range problem.Table() {
		for _, clause := range regexp.MustCompile(`[;.] `).Split(k.Remedy, -1) {
			needsRoot := false
			for _, step := range remedyStep.FindAllString(clause, -1) {
				needsRoot = denied(step) || needsRoot
			}
			if says := strings.Contains(clause, "requires the root role"); says != needsRoot {
				t.Errorf("%s: %q should say that it requires the root role: %v", k.Name, clause, needsRoot)
			}
		}
	}
}

// runForOperator returns a server with auth, and the context of an operator.
func runForOperator(t *testing.T) (*guarded, context.Context) {
	g := runGuarded(t, nil)
	g.users.User("operator", auth.OperatorRole)
	g.users.Enable()
	token, err := guardtest.Tokens(t).Issue(g.store.Follow(), "operator")
	if err != nil {
		t.Fatal(err)
	}
	return g, metadata.AppendToOutgoingContext(t.Context(), "token", token)
}
