package backup

import (
	"context"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// hideDeleted raises the floor of a cut above the history of deleted tenants. Only the last deletion is known, so one that
// follows the cut's revision leaves no history at all.
func (s *Service) hideDeleted(ctx context.Context, c *cut) error {
	if s.cfg.TenantDeleted == nil {
		return nil
	}
	return insist(ctx, func(ctx context.Context) error {
		deleted, err := s.cfg.TenantDeleted(ctx)
		if err != nil {
			return err
		}
		c.floor = max(c.floor, min(deleted, c.at))
		return nil
	})
}

// withinTenant reports whether all keys in the scope belong to one of the tenants.
func (s Scope) withinTenant(tenants []*pontoonpb.AuthTenant) bool {
	return slices.ContainsFunc(tenants, func(t *pontoonpb.AuthTenant) bool {
		return strings.HasPrefix(s.Prefix, string(t.Prefix))
	})
}
