package adopt

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// findLeftovers checks that the destination can take leases. It returns those that it has from an earlier copy, as after
// a rehearsal, which can be replaced: they have the source's TTL, and no keys.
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
		if _, err := dst.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}); !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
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
