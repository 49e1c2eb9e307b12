package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/metadata"
)

// leastRole names, for each of Pontoon's own methods, the least role that may call it. Document a new one in
// docs/deploy/security.md.
var leastRole = map[string][]string{
	// These reveal only revisions.
	"any user": {"Admin/RevisionAt"},
	// These change nothing, and the guard removes all keys from their responses.
	auth.ViewerRole: {
		"Admin/Overview", "Admin/Plan", "Admin/Ranges", "Admin/RangeList", "Admin/RangeShow", "Admin/Settings", "Admin/Memory",
	},
	// These reveal the names of keys or users, or change placement.
	auth.OperatorRole: {
		"Admin/Heat", "Admin/Slow", "Admin/Watchers", "Admin/Transactions", "Admin/NodeDebug", "Admin/NodeLog",
		"Admin/RangeSplit", "Admin/RangeMerge", "Admin/RangeTransfer", "Admin/RangeMove", "Admin/RangeCheck",
		"Admin/NodeState", "Admin/JobEnd", "Admin/SettingPut", "Admin/BalanceSet", "Admin/RuleSet",
		"Usage/UserUsage", "Namespaces/NamespaceList", "Tenants/TenantList",
		"Maintenance/MoveLeader", "Maintenance/Defragment",
	},
	// These reveal values or others' activity, grant access, destroy data or cannot be undone.
	"root": {
		"Admin/Keys", "Admin/Audit", "Admin/SnapshotSave", "Admin/FinishUpgrade", "Recovery/RecoveryPlan", "Recovery/RangeRecover",
		"Admin/QuotaSet", "Admin/RetentionSet", "Admin/BackupSchedule", "Admin/BackupStart", "Admin/BackupStatus", "Admin/AdoptionRelease",
		"LeaseOwners/ListOwned", "LeaseOwners/GrantOwned", "LeaseOwners/RevokeOwned",
		"Namespaces/NamespaceSet", "Namespaces/NamespaceRemove",
		"Tenants/TenantCreate", "Tenants/TenantDelete", "Tenants/TenantForget", "Tenants/TenantRaiseStart",
		"Tenants/TenantIdentify", // like Admin/Keys, it is also for users that may read the prefix
	},
}

// TestBuiltInRoles calls every method with each built-in role, and as a user without roles. A role must make a difference
// exactly where leastRole says so. JSON routes call the same methods; TestAdminReference lists the other routes.
func TestBuiltInRoles(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.User("viewer", auth.ViewerRole)
	g.users.User("operator", auth.OperatorRole)
	g.users.User("nobody")
	g.users.Enable()
	for _, m := range g.methods(t) {
		if m.streams && strings.Contains(m.name, "grpc.health") {
			continue // it waits, and needs no user
		}
		name := m.name[strings.LastIndexByte(m.name, '.')+1:]
		viewerMay := slices.Contains(leastRole[auth.ViewerRole], name)
		operatorMay := viewerMay || slices.Contains(leastRole[auth.OperatorRole], name)
		req := m.least()
		if viewerMay {
			req = m.req.New().Interface() // without a key
		} else if setting, ok := req.(*pontoonpb.SettingRecord); ok {
			setting.Name = "balance"
		}
		denied := func(user string) bool {
			token, err := guardtest.Tokens(t).Issue(g.store.Follow(), user)
			if err != nil {
				t.Fatal(err)
			}
			err = m.call(metadata.AppendToOutgoingContext(t.Context(), "token", token), g.conn, req)
			return strings.Contains(fmt.Sprint(err), "permission denied")
		}
		ours, needsRole := strings.HasPrefix(m.name, "/pontoonpb."), denied("nobody")
		switch {
		case slices.Contains(leastRole["any user"], name):
			if anonymous := m.call(t.Context(), g.conn, req); needsRole || !strings.Contains(fmt.Sprint(anonymous), "user name is empty") {
				t.Errorf("%s should need a user, but no role: without a user, it returns %v", name, anonymous)
			}
		case ours && !operatorMay && !slices.Contains(leastRole["root"], name):
			t.Errorf("%s is not in leastRole: decide which role may call it", name)
		case ours && !needsRole:
			t.Errorf("%s is allowed without a role", name)
		case denied("viewer") != (needsRole && !viewerMay):
			t.Errorf("%s: the viewer role should make a difference: %v", name, viewerMay)
		case denied("operator") != (needsRole && !operatorMay):
			t.Errorf("%s: the operator role should make a difference: %v", name, operatorMay)
		}
	}
}
