package placement

import (
	"context"

	"github.com/pontoon-kv/pontoon/internal/revision/exchange"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Tenancy returns the calls that tenants need.
func (c *Client) Tenancy() tenancy.Placement { return tenantCalls{c} }

type tenantCalls struct{ *Client }

func (c tenantCalls) Retires(ctx context.Context) error {
	return c.RequireFeatures(ctx, catalog.FeatureRetiredNames)
}

func (c tenantCalls) Reserves(ctx context.Context) error {
	return c.RequireFeatures(ctx, catalog.FeatureClosedTenants)
}

func (c tenantCalls) PutQuota(ctx context.Context, t *pontoonpb.AuthTenant, name string, value []byte) error {
	condition := &pontoonpb.AuthTenant{Prefix: t.Prefix, Created: t.Created}
	set := &pontoonpb.SettingRecord{Name: name, Value: value, Tenant: condition}
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_PutSetting{PutSetting: set}}, true)
	return err
}

func (c tenantCalls) NewStart(ctx context.Context) (int64, error) {
	// A client of the previous tenant resumes its watch after the current revision, and that must be below the start.
	const unused = 2
	answer := make(chan exchange.Result, 1)
	c.Join(exchange.Join{Want: unused, Auth: exchange.Internal, Done: func(a exchange.Result) { answer <- a }})
	select {
	case a := <-answer:
		return int64(a.First) + unused - 1, a.Err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

func (c tenantCalls) NewDeletion(ctx context.Context) (ids.Revision, error) {
	enabled, err := c.HasFeature(ctx, catalog.FeatureDeletedHistory)
	if !enabled {
		return 0, err
	}
	// The current revision would not do: a compaction keeps the tombstones at its own revision, and they name keys.
	revision, err := c.NewStart(ctx)
	return ids.Revision(revision), err
}

func (c tenantCalls) FloorsVersion() uint64 { return c.session.Fresh().FloorsVersion }

func (c tenantCalls) FloorsSince(ctx context.Context, version uint64) (*pontoonpb.TenantFloors, error) {
	r, err := c.query(ctx, &pontoonpb.BookQuery{Floors: true, FloorsSince: version})
	return r.GetFloors(), err
}

func (c tenantCalls) RaiseFloor(ctx context.Context, row *pontoonpb.TenantFloor) error {
	_, err := c.call(ctx, &pontoonpb.PlacementCall{Kind: &pontoonpb.PlacementCall_CompactTenant{CompactTenant: row}}, false)
	return err
}

func (c tenantCalls) Identifies(ctx context.Context) error {
	return c.RequireFeatures(ctx, catalog.FeatureTenantIdentity)
}
