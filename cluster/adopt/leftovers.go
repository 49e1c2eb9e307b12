package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// findLeftovers checks that the destination can take leases. It returns those that it has from an earlier copy, as after
// a rehearsal, which can be replaced: they have the source's TTL, and no keys. See also checkOwners.
func findLeftovers(ctx context.Context, src, dst *store, ids []int64) (leftovers []int64, _ error) {
	var mu sync.Mutex
	var conflicts []int64
	_, err := forLeases(ctx, ids, func(ctx context.Context, id int64) (any, error) {
		have, err := dst.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true})
		if err != nil || have.GrantedTTL == 0 {
			return nil, err
		}
		want, err := src.grantedTTL(ctx, id)
		mu.Lock()
		defer mu.Unlock()
		if len(have.Keys) == 0 && have.GrantedTTL == want {
			leftovers = append(leftovers, id)
		} else {
			conflicts = append(conflicts, id)
		}
		return nil, err
	})
	if err == nil && len(conflicts) > 0 {
		err = leaseConflict(conflicts...)
	}
	return leftovers, err
}

// owners selects the destination's leases that an earlier copy for the same tenant or user may have left.
func (s *Spec) owners() leaseowner.Filter {
	f := leaseowner.InNamespace(s.Namespace)
	if s.Namespace == "" {
		f.User = s.User
	}
	return f
}

// checkOwners rejects supposed leftovers that belong to others, such as the idle sessions of a tenant that is being cloned.
func checkOwners(ctx context.Context, dst *store, owners leaseowner.Filter, leftovers []int64) error {
	if len(leftovers) == 0 {
		return nil
	}
	owned, err := dst.ownedLeaseIDs(ctx, owners)
	foreign := slices.DeleteFunc(slices.Clone(leftovers), func(id int64) bool {
		_, ok := slices.BinarySearch(owned, id)
		return ok
	})
	if err == nil && len(foreign) > 0 {
		return leaseConflict(foreign...)
	}
	return err
}

// revokeLeftovers revokes the leftovers of a plan. It checks each again, because the preview may be old.
func (a *Adopter) revokeLeftovers(ctx context.Context, p *Plan) error {
	src, err := a.source(ctx, &p.Spec)
	if err != nil {
		return err
	}
	dst := a.destination("")
	_, err = forLeases(ctx, p.leftovers, func(ctx context.Context, id int64) (any, error) {
		if left, err := findLeftovers(ctx, src, dst, []int64{id}); err != nil || len(left) == 0 {
			return nil, err
		}
		_, err := pontoonpb.NewLeaseOwnersClient(dst.conn).RevokeOwned(ctx, &pontoonpb.RevokeOwnedRequest{Id: id, Filter: p.owners()})
		if !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			return nil, err
		}
		return nil, nil
	})
	return err
}

func leaseConflict(ids ...int64) error {
	const shown = 10
	slices.Sort(ids)
	list := strings.Trim(fmt.Sprintf("%016x", ids[:min(len(ids), shown)]), "[]")
	if len(ids) > shown {
		list += fmt.Sprintf(" and %d more", len(ids)-shown)
	}
	return fmt.Errorf("the destination already has a lease with the same ID (%s): remove the earlier copy or the lease from the "+
		"destination, adopt all keys of the lease under one name, or clone a snapshot with --new-lease-ids. "+
		"Revoking it in the source would delete live keys", list)
}
