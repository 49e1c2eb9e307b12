package adopt

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

func (f *fake) serveTenants(req any) (proto.Message, error) {
	switch r := req.(type) {
	case *pontoonpb.RevokeOwnedRequest:
		if !leaseowner.FromProto(f.owners[r.Id]).Matches(r.Filter) {
			return nil, rpctypes.ErrGRPCLeaseNotFound
		}
		f.revoke(r.Id)
	case *pontoonpb.ListOwnedRequest:
		for _, id := range slices.Sorted(maps.Keys(f.leases)) {
			if id > r.After && leaseowner.FromProto(f.owners[id]).Matches(r.Filter) {
				return &pontoonpb.ListOwnedResponse{Leases: []*pontoonpb.OwnedLease{{Id: id}}}, nil
			}
		}
	case *pontoonpb.TenantListRequest:
		if f.tenant != nil {
			return &pontoonpb.TenantListResponse{Tenants: []*pontoonpb.TenantStatus{{Tenant: f.tenant}}}, nil
		}
	case *pontoonpb.TenantRaiseStartRequest:
		f.tenant.Start = max(f.tenant.Start, r.Start)
	}
	return nil, nil
}

var intoBlue = Spec{Name: "a", Prefix: "/r/", As: "blue/r/", User: "u", Namespace: "blue"}

func TestCutIntoTenant(t *testing.T) {
	for _, force := range []bool{false, true} {
		inWorld(t, 1, []Spec{intoBlue}, func(w *world) {
			w.dst.tenant = &pontoonpb.AuthTenant{Prefix: []byte("blue")}
			w.create()
			w.follow(Following)
			w.sources["a"].down = force
			w.must(w.cut(unlimited, CutOptions{StopSource: !force, Force: force, KeepHistory: time.Hour, MaxPause: time.Minute}))
			if w.dst.floor != 0 || w.dst.tenant.Start != w.record("a").Base {
				w.failf("the cluster is compacted to %d, and the tenant starts at %d", w.dst.floor, w.dst.tenant.Start)
			}
		})
	}
}

func TestOnlyCloneSkipsJump(t *testing.T) {
	for _, c := range []struct {
		newIDs bool
		ahead  int64
		clone  bool
	}{{true, 0, true}, {true, 1, false}, {false, 0, false}} {
		inWorld(t, 1, []Spec{{Name: "a", Prefix: "/r/", As: "/c/", From: Source{NewLeaseIDs: c.newIDs}}}, func(w *world) {
			w.dst.revision = w.sources["a"].revision - c.ahead
			w.create()
			w.must(w.cut(unlimited, stopSource))
			w.checkCut()
			if (w.dst.floor == 0) != c.clone || (w.dst.revision < jump.Adoption) != c.clone {
				w.failf("%+v: the cluster is at %d, and compacted to %d", c, w.dst.revision, w.dst.floor)
			}
		})
	}
}

func TestLeftoverOfAnotherTenant(t *testing.T) {
	inWorld(t, 1, []Spec{intoBlue}, func(w *world) {
		a, src := w.adopter(unlimited), w.sources["a"]
		w.unchecked = true // the neighbor's lease is not held
		src.leases[7], w.dst.leases[7] = 60, 60
		src.put("/r/x", "", 7)
		w.dst.owners[7] = &pontoonpb.LeaseOwner{User: "colleague", Namespace: []byte("blue")}
		p, err := a.Plan(w.t.Context(), intoBlue)
		w.must(err)
		w.dst.owners[7].Namespace = []byte("green")
		_, err = a.Plan(w.t.Context(), intoBlue)
		w.wantError(err, "already has a lease")
		w.must(a.Create(w.t.Context(), p))
		if w.dst.leases[7] != 60 {
			w.failf("an outdated plan has revoked the neighbor's lease")
		}
	})
}

func TestRenames(t *testing.T) {
	for _, c := range []struct {
		from, prefix, to, as string
		want                 bool
	}{
		{"/b/", "/b/", "/b/", "/b/", false}, {"", "/b/", "/b/", "/b/", false}, {"/b/", "/b/r/", "/g/", "/g/r/", false},
		{"/b/", "/b/r/", "", "r/", false}, {"/b/", "/b/", "/b/", "/b//b/", true}, {"", "/b/", "/g/", "/g/", true},
	} {
		if s := (Spec{SourceNamespace: c.from, Prefix: c.prefix, Namespace: c.to, As: c.as}); s.renames() != c.want {
			t.Errorf("wrong result for %+v", c)
		}
	}
}
