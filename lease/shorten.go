package lease

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Shorten restarts leases with lower TTLs, which are given by ID. It skips those whose TTL is not from, so a repeated
// call affects neither a lease that is already in use, nor a later one with the same ID. The leases are handled
// concurrently, so the caller must limit their number. Errors: those of Records.
func (s *Service) Shorten(ctx context.Context, from int64, to map[int64]int64) error {
	errs := make([]error, len(to))
	var wg sync.WaitGroup
	for i, id := range slices.Sorted(maps.Keys(to)) {
		wg.Go(func() {
			r, err := s.lookup(ctx, id)
			if err == nil && r.State == pontoonpb.LeaseState_LEASE_ALIVE && r.Ttl == from {
				_, err = s.writes.grant(ctx, &pontoonpb.GrantLeaseRequest{Id: id, Incarnation: r.Incarnation, Ttl: max(to[id], s.minTTL)})
			}
			errs[i] = err
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}
