package main

import (
	"testing"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

func TestLeasesCommands(t *testing.T) {
	d := startDev(t, "--nodes=1")
	defer d.Stop(t)
	r := &backupRun{t: t, cli: d.Client(t)}
	for _, o := range []leaseowner.Owner{{}, {User: "a"}, {User: "a"}, {User: "b", Namespace: "\xff/"}, {User: "c", Namespace: "\xff/"}} {
		lease := &pontoonpb.OwnedLease{Ttl: 600, Owner: o.Proto()}
		if _, err := pontoonpb.NewLeaseOwnersClient(r.cli.ActiveConnection()).GrantOwned(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
	}
	r.says(`user "a" does not exist`, 0, "quota", "set", "--for-user=a", "--leases=2")
	r.says(`(?s)2 leases of user "a" will be revoked.*Dry run`, 0, "tenant", "leases", "revoke", "--for-user=a", "--dry-run")
	r.says(`(?s)a +\S+ +2\n.*b +\\xff/ +1`, 0, "tenant", "leases", "list")
	r.says(`Revoked 2 leases`, 0, "tenant", "leases", "revoke", "--for-user=a", "--yes")
	r.says(`Revoked 2 leases`, 0, "tenant", "leases", "revoke", `--namespace=\xff/`, "--yes")
	r.says(`\[\s+{\s+"leases": 1\s+}\s+]`, 0, "tenant", "leases", "list", "-o", "json")
}
