package lease

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Shorten restarts a lease with a lower TTL. It does nothing unless the TTL is from, so a repeated or delayed call
// affects neither a lease that is already in use, nor a later one with the same ID. Errors: those of Records.
func (s *Service) Shorten(ctx context.Context, id, from, to int64) error {
	return s.ifTTL(ctx, id, from, func(incarnation uint64) error {
		_, err := s.writes.grant(ctx, &pontoonpb.GrantLeaseRequest{Id: id, Incarnation: incarnation, Ttl: max(to, s.minTTL), ShortenOnly: true})
		return err
	})
}

// RevokeIfTTL revokes a lease under the same condition as Shorten. It may overlook a concurrent Shorten, so a caller must
// use only one of them on a lease. Errors: those of Records and of the Revoker.
func (s *Service) RevokeIfTTL(ctx context.Context, id, ttl int64) error {
	return s.ifTTL(ctx, id, ttl, func(incarnation uint64) error {
		_, err := s.revoke(ctx, &pontoonpb.MarkLeaseRequest{Id: id, Incarnation: incarnation})
		if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			return nil
		}
		return err
	})
}

// ifTTL calls f if a lease has the TTL. f must name the incarnation, because the ID may be granted again meanwhile.
func (s *Service) ifTTL(ctx context.Context, id, ttl int64, f func(incarnation uint64) error) error {
	r, err := s.lookup(ctx, id)
	if err != nil || r.State != pontoonpb.LeaseState_LEASE_ALIVE || r.Ttl != ttl {
		return err
	}
	return f(r.Incarnation)
}
