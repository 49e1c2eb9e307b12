package sim

import (
	"context"
	"math"
	"math/rand/v2"
	"time"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// ownLeases grants leases in a namespace, under a quota, and lets them expire. Whatever happens to their ranges, they must
// keep their owner, and stay hidden from the outsider with the given token.
func (r *swarmRun) ownLeases(outsider string) {
	owner, granted := leaseowner.Owner{User: "owner", Namespace: "owned/"}, map[int64]bool{}
	q, limited := quota.Quota{User: owner.User, Leases: 3}, false
	calls := append(leaseCalls("t/"), leaseCall{"LeaseRevoke", func(ctx context.Context, e endpoint, id int64) error {
		return errorOf(e.lease().LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}))
	}})
	r.every(2*time.Second, func(ctx context.Context, n *Node, rng *rand.Rand) {
		e, id := r.at(n), 1+rng.Int64N(math.MaxInt64)
		if !limited {
			limited = errorOf(e.admin().SettingPut(ctx, &pontoonpb.SettingRecord{Name: q.Setting(), Value: q.Value()})) == nil
		}
		granted[id] = true
		_, _ = pontoonpb.NewLeaseOwnersClient(e).GrantOwned(ctx, &pontoonpb.OwnedLease{Id: id, Ttl: shortTTL, Owner: owner.Proto()})
		_ = eachOwned(ctx, e, nil, func(l *pontoonpb.OwnedLease) {
			if granted[l.Id] != (leaseowner.FromProto(l.Owner) == owner) {
				r.errorf("node %d lists a lease with the wrong owner: %v", n.index, l)
			}
			if !granted[l.Id] {
				return
			}
			c := oneOf(rng, calls...)
			err := c.do(withToken(ctx, outsider), e, l.Id)
			// As in etcd, the list is denied because of root's leases.
			denied := c.name == "LeaseLeases" && same(err, rpctypes.ErrGRPCPermissionDenied)
			if err == nil || !denied && !transient(err) && !same(err, rpctypes.ErrGRPCLeaseNotFound) {
				r.errorf("node %d answers an outsider's %s for lease %x with %v", n.index, c.name, l.Id, err)
			}
		})
	})
}
