package backup

import (
	"context"
	"maps"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/internal/tenant"
)

// listLeases returns the cluster's leases, and those that the keys of a cut name but that have ended since.
func (s *Service) listLeases(ctx context.Context, attached tenant.Leases) ([]etcdfile.Lease, error) {
	records, err := s.cfg.Leases(ctx)
	if err != nil {
		return nil, err
	}
	missing := maps.Clone(attached)
	for _, l := range records {
		delete(missing, l.ID)
	}
	if len(missing) == 0 || s.cfg.RevokedLeases == nil {
		return records, nil
	}
	revoked, err := s.cfg.RevokedLeases(ctx)
	for _, l := range revoked {
		if _, ok := missing[l.ID]; ok {
			records = append(records, l)
		}
	}
	return records, err
}
