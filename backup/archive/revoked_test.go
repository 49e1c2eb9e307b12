package archive

import (
	"context"
	"slices"
	"testing"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/restore"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestLeaseRevokedBetweenBackups grants the ID 7 twice between two backups, and restores each revision.
func TestLeaseRevokedBetweenBackups(t *testing.T) {
	first := Lease{ID: 7, TTL: 86400, Owner: leaseowner.Owner{User: "alice"}}
	second := Lease{ID: 7, TTL: 600, Owner: leaseowner.Owner{User: "bob"}}
	w, a, o := quiet(t)
	o.Leases = func(context.Context) ([]Lease, error) { return nil, nil }
	w.put("a", "", 0)
	save(t, a, o)
	w.put("a", "", 0)
	want := map[ids.Revision][]restore.Lease{w.at: nil}
	var revoked []backup.RevokedLease
	for _, l := range []Lease{first, second} {
		w.put("b", "", l.ID)
		want[w.at] = []restore.Lease{restore.Lease(l)}
		w.put("b", "", 0)
		revoked = slices.Insert(revoked, 0, backup.RevokedLease{Lease: etcdfile.Lease(l), Revision: w.at})
	}
	want[w.at] = nil
	o.RevokedLeases = func(context.Context) ([]backup.RevokedLease, error) { return slices.Clone(revoked), nil }
	save(t, a, o)
	for at, leases := range want {
		if got := prepare(t, a, at, BumpDefault).Header().Leases; !slices.Equal(got, leases) {
			t.Errorf("revision %d has the leases %v, want %v", at, got, leases)
		}
	}
	w.put("a", "", 0)
	if m := save(t, a, o); len(m.RevokedLeases) > 0 {
		t.Errorf("the next increment repeats %v", m.RevokedLeases)
	}
}
