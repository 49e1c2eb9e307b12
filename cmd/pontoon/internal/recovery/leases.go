package recovery

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// leasesAtOnce limits the leases that a node checks concurrently.
const leasesAtOnce = 32

// reconcileLeases checks the lease registrations of local replicas in the spans against the lease records, and
// returns the number of keys that it deleted.
//
// A recovered system range may have lost a grant or a registration, and a recovered user range a revocation.
// In each case keys would be attached to a lease whose expiry never reaches them, such as a lock held forever.
func (s *Service) reconcileLeases(ctx context.Context, spans []ids.Span) (int64, error) {
	var deleted atomic.Int64
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	for _, st := range s.cfg.Ranges.Statuses() {
		if !overlapsAny(st.Descriptor.Span, spans) {
			continue
		}
		var all []*pontoonpb.LeaseRegistration
		view := s.cfg.Data.View()
		err := scanRegistrations(view, st.Descriptor.Span, func(r *pontoonpb.LeaseRegistration) { all = append(all, r) })
		if view.Close(); err != nil {
			return 0, err
		}
		s.work.Each(len(all), leasesAtOnce, func(i int) {
			n, err := s.reconcileLease(ctx, all[i])
			if deleted.Add(n); err != nil {
				fail(fmt.Errorf("lease %x: %w", all[i].Id, err))
			}
		})
	}
	return deleted.Load(), context.Cause(ctx)
}

func (s *Service) reconcileLease(ctx context.Context, r *pontoonpb.LeaseRegistration) (deleted int64, err error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	span, alive, done := wire.SpanFromProto(r.Span), false, make(chan error, 1)
	s.cfg.Leases.Register(r.Id, span, func(state pontoonpb.LeaseState, incarnation uint64, err error) {
		alive = state == pontoonpb.LeaseState_LEASE_ALIVE && incarnation == r.Incarnation
		done <- err
	})
	if err := <-done; err != nil || alive {
		return 0, err
	}
	_, deleted, err = s.cfg.Revoker.Revoke(ctx, r.Id, r.Incarnation, []ids.Span{span})
	return deleted, err
}
