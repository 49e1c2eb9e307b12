package adopt

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

var errUnknownMethod = status.Error(codes.Unimplemented, "unknown method")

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
		resp := &pontoonpb.TenantListResponse{}
		for _, t := range f.tenants {
			if r.Tenant == "" || r.Tenant == string(t.Prefix) {
				resp.Tenants = append(resp.Tenants, &pontoonpb.TenantStatus{Tenant: t, Users: t.Members})
			}
		}
		return resp, nil
	case *pontoonpb.TenantIdentifyRequest:
		if !f.pontoon && len(f.tenants) == 0 {
			return nil, errUnknownMethod
		}
		if t := lookup.OfKey(f.tenants, r.Prefix); t != nil && !t.Deleting {
			return &pontoonpb.TenantIdentifyResponse{Created: t.Created}, nil
		}
		return nil, tenancy.ErrGone
	case *pontoonpb.TenantRaiseStartRequest:
		t := lookup.OfKey(f.tenants, r.Prefix)
		t.Start = max(t.Start, r.Start)
	}
	return nil, nil
}

func (f *fake) setTenants(prefixes ...string) {
	for _, p := range prefixes {
		f.tenants = append(f.tenants, &pontoonpb.AuthTenant{Prefix: []byte(p), Members: []string{"u"}})
	}
}

func (f *fake) checkBinding(ctx context.Context, req any) error {
	md, _ := metadata.FromOutgoingContext(ctx)
	if c := binding.Of(metadata.NewIncomingContext(ctx, md), req); c != nil {
		return c.Check(func(key []byte) *pontoonpb.AuthTenant { return lookup.OfKey(f.tenants, key) })
	}
	return nil
}

// lowestFloor returns the oldest revision that the client of some adopted key can read.
func (f *fake) lowestFloor(spec *Spec) int64 {
	if len(f.tenants) == 0 {
		return f.floor
	}
	start := f.revision
	for key := range f.live {
		if strings.HasPrefix(key, spec.As) {
			start = min(start, lookup.OfKey(f.tenants, []byte(key)).GetStart())
		}
	}
	return max(f.floor, start)
}

var intoBlue = Spec{Name: "a", Prefix: "/r/", As: "blue/r/", User: "u", Namespace: "blue"}

func TestCutIntoTenant(t *testing.T) {
	for _, force := range []bool{false, true} {
		inWorld(t, 1, []Spec{intoBlue}, func(w *world) {
			w.dst.setTenants("blue")
			w.create()
			w.follow(Following)
			w.sources["a"].down = force
			w.must(w.cut(unlimited, CutOptions{StopSource: !force, Force: force, KeepHistory: time.Hour, MaxPause: time.Minute}))
			if w.dst.floor != 0 || w.dst.tenants[0].Start != w.record("a").Base {
				w.failf("the cluster is compacted to %d, and the tenant starts at %d", w.dst.floor, w.dst.tenants[0].Start)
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

func TestCutIntoSeveralTenants(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.dst.setTenants("/blue/a/", "/blue/e/", "/blue/z/", "/blue/~", "/green/")
		if p, err := w.adopter(unlimited).Plan(t.Context(), w.specs[0]); err != nil || !p.Hiding.Compacts || len(p.Hiding.Tenants) != 4 {
			w.failf("the plan is %+v: %v", p, err)
		}
		w.create()
		w.must(w.cut(unlimited, stopSource))
		if w.checkCut(); w.dst.floor == 0 {
			w.failf("clients outside the tenants can resume at the source's revisions")
		}
	})
}

// followDuring makes a change once the adopter follows, and returns the error with which it stops, if it does.
func (w *world) followDuring(change func()) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second)
	defer cancel()
	defer time.AfterFunc(20*time.Second, func() { w.locked(change) }).Stop()
	if err := w.adopter(unlimited).Follow(ctx, "a"); ctx.Err() == nil {
		return err
	}
	return nil
}

func TestSuccessorInDestination(t *testing.T) {
	for _, released := range []bool{false, true} {
		inWorld(t, 1, []Spec{intoBlue}, func(w *world) {
			w.dst.setTenants("blue", "green")
			if w.create(); released { // 0.5.0 stores no list
				w.dst.write(deleteOp([]byte(tenantsPrefix+"a"), nil))
			}
			replace := func(i int, key string) error {
				return w.followDuring(func() { w.dst.tenants[i].Created = w.dst.revision; w.sources["a"].put(key, "", 0) })
			}
			w.must(replace(1, "/r/1"))
			w.wantError(replace(0, "/r/2"), "adopt abort a")
			w.wantError(w.cut(unlimited, stopSource), "deleted or replaced")
			w.sources["a"].down = true
			w.wantError(w.cut(unlimited, CutOptions{Force: true}), "deleted or replaced")
			if w.dst.live["blue/r/1"] == nil || w.dst.live["blue/r/2"] != nil || w.dst.tenants[0].Start != 0 {
				w.failf("the successor is %v, with the keys %q", w.dst.tenants[0], slices.Sorted(maps.Keys(w.dst.live)))
			}
			w.abortAll()
		})
	}
}

func TestSuccessorSincePreview(t *testing.T) {
	inWorld(t, 1, []Spec{intoBlue}, func(w *world) {
		w.dst.setTenants("blue")
		p, err := w.adopter(unlimited).Plan(t.Context(), intoBlue)
		w.must(err)
		w.dst.tenants[0].Created++
		w.wantError(w.adopter(unlimited).Create(t.Context(), p), "deleted or replaced")
	})
}

func TestNamespaceSetOnStandby(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		former := &pontoonpb.AuthTenant{Prefix: []byte("/blue/")}
		w.dst.tenants = append(w.dst.tenants, former)
		w.create()
		w.must(w.followDuring(func() { former.Created, former.Members = w.dst.revision, []string{"u"} }))
		w.must(w.cut(unlimited, stopSource))
		w.checkCut()
	})
}

func TestSuccessorInSource(t *testing.T) {
	for _, recopy := range []bool{false, true} {
		inWorld(t, 1, []Spec{{Name: "a", Prefix: "/r/", As: "/blue/", SourceNamespace: "/r/"}}, func(w *world) {
			src := w.sources["a"]
			src.setTenants("/r/", "/s/")
			w.create()
			w.must(w.followDuring(func() { src.tenants[1].Created++; src.put("/r/old", "", 0) }))
			w.wantError(w.followDuring(func() {
				src.tenants[0].Created++
				src.write(deleteOp([]byte("/r/old"), nil))
				src.put("/r/new", "", 0)
			}), "its tenant was deleted")
			how := CutOptions{Force: true, KeepHistory: keepHistory}
			if recopy {
				w.must(w.adopter(unlimited).Recopy(t.Context(), "a"))
				how = stopSource
			}
			w.must(w.cut(unlimited, how))
			if (w.dst.live["/blue/new"] != nil) != recopy || (w.dst.live["/blue/old"] == nil) != recopy {
				w.failf("recopy %t: the copy has %q", recopy, slices.Sorted(maps.Keys(w.dst.live)))
			}
		})
	}
}

// failIdentify makes a source fail TenantIdentify.
func (w *world) failIdentify(err error) {
	w.before = func(_ link, req any) error {
		if _, ok := req.(*pontoonpb.TenantIdentifyRequest); ok {
			return err
		}
		return nil
	}
}

// TestSourceDeletesTenant deletes the source's tenant /r/. A spec has no SourceNamespace if its user may not list tenants.
func TestSourceDeletesTenant(t *testing.T) {
	for name, tc := range map[string]struct {
		prefix, namespace string
		before, after     error  // of TenantIdentify, before and after the deletion
		stops             string // empty: the copy follows the deletion
	}{
		"reader":                 {prefix: "/r/", stops: sourceTenantEnded},
		"reader of a part":       {prefix: "/r/o", stops: sourceTenantEnded},
		"reader loses its role":  {prefix: "/r/", after: rpctypes.ErrGRPCPermissionDenied, stops: "failed to check"},
		"root during an upgrade": {prefix: "/r/", namespace: "/r/", after: status.Error(codes.FailedPrecondition, ""), stops: sourceTenantEnded},
		"root of 0.9.0":          {prefix: "/r/", namespace: "/r/", before: errUnknownMethod, after: errUnknownMethod, stops: sourceTenantEnded},
		"etcd":                   {prefix: "/r/", before: errUnknownMethod, after: errUnknownMethod},
		"several tenants":        {prefix: "/"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, []Spec{{Name: "a", Prefix: tc.prefix, As: "/copy" + tc.prefix, SourceNamespace: tc.namespace}}, func(w *world) {
				src := w.sources["a"]
				src.setTenants("/r/", "/s/")
				w.failIdentify(tc.before)
				w.create()
				w.must(w.followDuring(func() { src.put("/r/old", "", 0) }))
				err := w.followDuring(func() {
					w.failIdentify(tc.after)
					src.tenants[0].Created++
					src.write(deleteOp([]byte("/r/old"), nil))
				})
				if tc.stops == "" {
					w.must(err)
				} else {
					w.wantError(err, tc.stops)
				}
				if kept := w.dst.live["/copy/r/old"] != nil; kept != (tc.stops != "") {
					w.failf("the copy has %q", slices.Sorted(maps.Keys(w.dst.live)))
				}
			})
		})
	}
}

// TestStandbyBindsAfterUpgrade upgrades the source while the adopter of a reader is running.
func TestStandbyBindsAfterUpgrade(t *testing.T) {
	inWorld(t, 1, []Spec{{Name: "a", Prefix: "/r/", As: "/copy/"}}, func(w *world) {
		src := w.sources["a"]
		src.setTenants("/r/")
		w.failIdentify(errUnknownMethod)
		w.create()
		for i, step := range []func(){
			func() { w.failIdentify(nil) },
			func() { src.put("/r/old", "", 0) },
			func() {
				src.tenants[0].Created++
				src.write(deleteOp([]byte("/r/old"), nil))
			},
		} {
			defer time.AfterFunc(time.Duration(i+1)*2*identifyPause, func() { w.locked(step) }).Stop()
		}
		ctx, cancel := context.WithTimeout(w.t.Context(), 10*identifyPause)
		defer cancel()
		w.wantError(w.adopter(unlimited).Follow(ctx, "a"), sourceTenantEnded)
	})
}

// The list of tenants must not make an abort need a higher --max-txn-ops than the copy does.
func TestAbortWithFewTxnOps(t *testing.T) {
	inWorld(t, 1, layouts[0], func(w *world) {
		w.dst.opsMax = 3
		w.create()
		w.follow(Following)
		w.abortAll()
	})
}

// The source has no lease when the adoption begins.
func TestCutOfSeveralTenantsWithLeases(t *testing.T) {
	inWorld(t, 1, []Spec{{Name: "a", Prefix: "/t/"}}, func(w *world) {
		w.dst.setTenants("blue", "green")
		src, a := w.sources["a"], w.adopter(unlimited)
		src.remove("/t/~")
		src.put("/t/blue/k", "", 0)
		a.AllowUnowned = false
		p, err := a.Plan(w.t.Context(), w.specs[0])
		w.must(err)
		w.must(a.Create(w.t.Context(), p))
		src.leases[7] = 60
		src.put("/t/green/k", "", 7)
		_, err = a.Cut(w.t.Context(), []string{"a"}, stopSource)
		w.wantError(err, "--force")
		w.wantStopped(src, false)
		w.must(w.cut(unlimited, stopSource))
	})
}

// The prefix gets a tenant after the adoption has begun.
func TestCutIntoLaterTenantWithLeases(t *testing.T) {
	inWorld(t, 1, []Spec{{Name: "a", Prefix: "/t/", As: "/blue/"}}, func(w *world) {
		src, a := w.sources["a"], w.adopter(unlimited)
		src.leases[7] = 60
		src.put("/t/k", "", 7)
		a.AllowUnowned = false
		p, err := a.Plan(w.t.Context(), w.specs[0])
		w.must(err)
		w.must(a.Create(w.t.Context(), p))
		w.dst.setTenants("/blue/")
		_, err = a.Cut(w.t.Context(), []string{"a"}, stopSource)
		w.wantError(err, "--force")
		w.wantStopped(src, false)
	})
}
