package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/binding"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// recycleTenant keeps deleting and reviving a tenant, with one name and prefix. Its client writes the tenant's ID as the
// value, compacts, and reads at the revisions of all its predecessors.
func (r *swarmRun) recycleTenant() {
	const name = "guest"
	var existed atomic.Bool
	r.every(2*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		revive := &pontoonpb.TenantCreateRequest{Name: name, Prefix: []byte("v/3/"), Password: "p", SameCustomer: true}
		if _, err := r.at(n).tenants().TenantCreate(ctx, revive); err == nil {
			existed.Store(true)
		}
	})
	r.every(2*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		if existed.Load() {
			r.checkReserved(ctx, n, rng, name, "v/3/")
		}
	})
	r.forgetTenants()
	r.every(10*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		_, _ = r.at(n).tenants().TenantDelete(ctx, &pontoonpb.TenantDeleteRequest{Tenant: name})
	})
	// Like a restore, root writes for the tenant that it saw a while ago. A successor must not get that value.
	var seen []*pontoonpb.AuthTenant
	r.every(3*time.Second, func(ctx context.Context, n *Node, _ *rand.Rand) {
		if seen != nil {
			txn := &pb.TxnRequest{Success: leasedPuts(0, "v/3/restored")}
			txn.Success[0].GetRequestPut().Value = fmt.Append(nil, seen[0].Created)
			_, _ = r.at(n).kv().Txn(binding.Bind(ctx, txn, seen, binding.Nobody), txn)
		}
		if list, err := r.at(n).tenants().TenantList(ctx, &pontoonpb.TenantListRequest{Tenant: name}); err == nil {
			if seen != nil {
				r.limitTenant(ctx, n, seen[0], list.Tenants[0].Tenant)
			}
			seen = []*pontoonpb.AuthTenant{list.Tenants[0].Tenant}
		}
	})
	revisions, floor := []int64{1}, int64(0)
	var last, predecessor tenantLogin
	r.every(time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		login, err := pb.NewAuthClient(r.at(n)).Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: "p"})
		list, listErr := r.at(n).tenants().TenantList(ctx, &pontoonpb.TenantListRequest{Tenant: name})
		if err != nil || listErr != nil {
			return
		}
		// A deletion revokes the token. So if the write succeeds, the token belongs to the listed tenant.
		ctx, t := withToken(ctx, login.Token), list.Tenants[0].Tenant
		put, err := r.at(n).kv().Txn(ctx, tenantPuts(fmt.Sprint(t.Created)))
		if err != nil {
			return
		}
		revisions = append(revisions, put.Header.Revision)
		if t.Created > last.tenant.GetCreated() {
			predecessor = last
		}
		last = tenantLogin{t, login.Token}
		if rng.IntN(4) == 0 && errorOf(r.at(n).kv().Compact(ctx, &pb.CompactionRequest{Revision: put.Header.Revision})) == nil {
			floor = put.Header.Revision
		}
		for _, at := range []int64{1, oneOf(rng, revisions...), revisions[len(revisions)-2]} {
			how, other := oneOf(rng, pastReads...), oneOf(rng, r.c.staying()...)
			kvs, err := r.at(other).readPast(ctx, how, at)
			r.c.Logf("tenant %d, floor %d: %s at %d: %d versions, %v", t.Created, floor, how, at, len(kvs), err)
			if err == nil && at > 1 && (at < t.Start || at < floor && how != "serializable") {
				r.errorf("node %d serves a %s at %d to a tenant with start %d and floor %d", other.index, how, at, t.Start, floor)
			}
			for _, kv := range kvs {
				if kv.ModRevision <= t.Start || kv.Version > 0 && string(kv.Value) != fmt.Sprint(t.Created) {
					r.errorf("node %d shows %v in a %s of the tenant that starts at %d", other.index, kv, how, t.Start)
				}
			}
		}
		if predecessor.tenant != nil {
			r.checkDenied(ctx, oneOf(rng, r.c.staying()...), predecessor)
		}
	})
}

// limitTenant sets a quota for a tenant that was seen earlier. That must fail if the current record shows its deletion.
func (r *swarmRun) limitTenant(ctx context.Context, n *Node, seen, current *pontoonpb.AuthTenant) {
	q := quota.Quota{User: seen.Name, Leases: 1000}
	_, err := r.at(n).admin().SettingPut(ctx, &pontoonpb.SettingRecord{Name: q.Setting(), Value: q.Value(), Tenant: seen})
	if err == nil && (current.Deleting || current.Created != seen.Created) {
		r.errorf("node %d stores a quota for the deleted tenant %d", n.index, seen.Created)
	}
}

// tenantLogin is a token that a tenant has written with.
type tenantLogin struct {
	tenant *pontoonpb.AuthTenant
	token  string
}

// checkDenied checks that a node rejects the token of a deleted tenant.
func (r *swarmRun) checkDenied(ctx context.Context, n *Node, old tenantLogin) {
	_, err := r.at(n).kv().Txn(withToken(ctx, old.token), tenantPuts(fmt.Sprint(old.tenant.Created)))
	if r.c.Logf("token of the deleted tenant %d: %v", old.tenant.Created, err); err == nil {
		r.errorf("node %d accepts the token of the deleted tenant %d", n.index, old.tenant.Created)
	}
}

// checkReserved checks that no other customer gets the name or prefix of a tenant, at any stage of its deletion or revival.
func (r *swarmRun) checkReserved(ctx context.Context, n *Node, rng *rand.Rand, name, prefix string) {
	var stranger proto.Message
	var err error
	if rng.IntN(3) == 0 {
		add := &pb.AuthUserAddRequest{Name: name, Password: "other"}
		stranger, err = add, errorOf(pb.NewAuthClient(r.at(n)).UserAdd(ctx, add))
	} else {
		create := oneOf(rng,
			&pontoonpb.TenantCreateRequest{Name: name, Prefix: []byte("v/5/")},
			&pontoonpb.TenantCreateRequest{Name: "stranger", Prefix: []byte(prefix)},
			&pontoonpb.TenantCreateRequest{Name: "stranger", Prefix: []byte(prefix + "nested/")})
		stranger, err = create, errorOf(r.at(n).tenants().TenantCreate(ctx, create))
	}
	if err == nil {
		r.errorf("node %d accepts %v, although the tenant %s has existed", n.index, stranger, name)
	}
}

// forgetTenants keeps handing one name and prefix to the next customer. They must be reserved until they are forgotten, and
// free afterwards.
func (r *swarmRun) forgetTenants() {
	const name, prefix = "visitor", "v/4/"
	inDoubt := false // a command has failed, and may still take effect
	r.every(10*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		api := r.at(n).tenants()
		_, err := api.TenantCreate(ctx, &pontoonpb.TenantCreateRequest{Name: name, Prefix: []byte(prefix), Certificate: true})
		if !inDoubt && strings.Contains(fmt.Sprint(err), "retired") {
			r.errorf("node %d rejects a forgotten name or prefix: %v", n.index, err)
		}
		_, deleteErr := api.TenantDelete(ctx, &pontoonpb.TenantDeleteRequest{Tenant: name})
		if inDoubt = inDoubt || err != nil || deleteErr != nil; !inDoubt {
			preview := &pontoonpb.TenantCreateRequest{Name: name, Prefix: []byte(prefix), Preview: true}
			if other := oneOf(rng, r.c.staying()...); errorOf(r.at(other).tenants().TenantCreate(ctx, preview)) == nil {
				r.errorf("node %d offers the name of a deleted tenant", other.index)
			}
		}
		_, err = api.TenantForget(ctx, &pontoonpb.TenantForgetRequest{Tenant: name})
		inDoubt = inDoubt || err != nil
	})
}
