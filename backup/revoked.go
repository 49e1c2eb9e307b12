package backup

import (
	"cmp"
	"context"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/internal/tenant"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// RevokedLease is a lease that has expired or was revoked.
type RevokedLease struct {
	etcdfile.Lease
	Revision ids.Revision // from which it had no keys
}

// RevokedLeases converts the records of leases that have ended.
func RevokedLeases(records []*pontoonpb.LeaseRecord) (out []RevokedLease) {
	for _, r := range records {
		out = append(out, RevokedLease{ID: r.Id, TTL: r.Ttl, Owner: leaseowner.FromProto(r.Owner), Revision: ids.Revision(r.Ended)})
	}
	return out
}

// RevokedAfter returns the leases that had keys at a revision and have ended since, in the order of their ends. IDs can be
// granted again, so the keys belong to the first lease with their ID. The result must therefore precede the live leases.
// It reorders revoked.
func RevokedAfter(revoked []RevokedLease, at ids.Revision, hasKeys func(id int64) bool) (out []etcdfile.Lease) {
	slices.SortStableFunc(revoked, func(a, b RevokedLease) int { return cmp.Compare(a.Revision, b.Revision) })
	for _, l := range revoked {
		if l.Revision > at && hasKeys(l.ID) {
			out = append(out, l.Lease)
		}
	}
	return out
}

// listLeases returns the leases that the keys of a cut name but that have ended since, and then the cluster's leases.
func (s *Service) listLeases(ctx context.Context, at ids.Revision, attached tenant.Leases) ([]etcdfile.Lease, error) {
	live, err := s.cfg.Leases(ctx)
	if err != nil {
		return nil, err
	}
	if len(attached) == 0 || s.cfg.RevokedLeases == nil {
		return live, nil
	}
	revoked, err := s.cfg.RevokedLeases(ctx)
	if err != nil {
		return nil, err
	}
	hasKeys := func(id int64) bool {
		_, ok := attached[id]
		return ok
	}
	return slices.Concat(RevokedAfter(revoked, at, hasKeys), live), nil
}
