package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pontoon-kv/pontoon/api/guard/guardtest"
	"github.com/pontoon-kv/pontoon/auth"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// viewerMay says for each of Pontoon's own methods whether the viewer role may call it. A method that is allowed
// must change nothing, and the guard must remove all keys from its response. Document it in
// docs/deploy/tls-authentication-and-rbac.md.
var viewerMay = map[string]bool{
	"Admin/Overview": true, "Admin/Plan": true, "Admin/Ranges": true, "Admin/RangeList": true,
	"Admin/RangeShow": true, "Admin/Settings": true, "Admin/Memory": true,

	// These reveal keys or users.
	"LeaseOwners/ListOwned": false,
	"Admin/Keys":            false, "Admin/Heat": false, "Admin/Slow": false, "Admin/Watchers": false,
	"Admin/Transactions": false, "Admin/Audit": false, "Admin/NodeDebug": false, "Admin/SnapshotSave": false,
	"Recovery/RecoveryPlan": false, "Usage/UserUsage": false, "Namespaces/NamespaceList": false, "Tenants/TenantList": false,

	// These change something.
	"LeaseOwners/GrantOwned": false, "LeaseOwners/RevokeOwned": false,
	"Admin/RangeSplit": false, "Admin/RangeMerge": false, "Admin/RangeTransfer": false, "Admin/RangeMove": false,
	"Admin/RangeCheck": false, "Admin/NodeState": false, "Admin/NodeLog": false, "Admin/JobEnd": false,
	"Admin/SettingPut": false, "Admin/FinishUpgrade": false, "Recovery/RangeRecover": false,
	"Namespaces/NamespaceSet": false, "Namespaces/NamespaceRemove": false,
	"Tenants/TenantCreate": false, "Tenants/TenantDelete": false, "Tenants/TenantForget": false, "Tenants/TenantRaiseStart": false,
}

// TestViewer calls every method as a viewer and as a user without roles. The role must make a difference
// exactly where viewerMay says so. JSON routes call the same methods; TestAdminReference lists the other routes.
func TestViewer(t *testing.T) {
	g := runGuarded(t, nil)
	g.users.User("viewer", auth.ViewerRole)
	g.users.User("nobody")
	g.users.Enable()
	denied := func(m *serverMethod, user string) bool {
		token, err := guardtest.Tokens(t).Issue(g.store.Follow(), user)
		if err != nil {
			t.Fatal(err)
		}
		req := m.least()
		if viewerMay[strings.TrimPrefix(m.name, "/pontoonpb.")] {
			req = m.req.New().Interface() // without a key
		}
		err = m.call(metadata.AppendToOutgoingContext(t.Context(), "token", token), g.conn, req)
		return strings.Contains(fmt.Sprint(err), status.Convert(rpctypes.ErrGRPCPermissionDenied).Message())
	}
	for _, m := range g.methods(t) {
		name, ours := strings.CutPrefix(m.name, "/pontoonpb.")
		may, classified := viewerMay[name]
		switch {
		case ours && !classified:
			t.Errorf("%s is not in viewerMay: decide whether the viewer role may call it", name)
		case ours && !denied(&m, "nobody"):
			t.Errorf("%s is allowed without a role", name)
		case m.streams && strings.Contains(name, "grpc.health"): // it waits, and needs no user
		case denied(&m, "viewer") != (denied(&m, "nobody") && !may):
			t.Errorf("%s: the viewer role should make a difference: %v", name, may)
		}
	}
}
