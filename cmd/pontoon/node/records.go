package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/cluster/records"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// newRecords returns the service that changes settings. It is created before the parts that it calls.
func (f *frontend) newRecords() *records.Service {
	return &records.Service{
		Placement: f.n.client, Store: newPlacementAdmin(f.n).PutSetting, Leases: f.leases, Now: f.n.wall.Now,
		TenantList: func(ctx context.Context, r *pontoonpb.TenantListRequest) (*pontoonpb.TenantListResponse, error) {
			return f.services.Tenants().TenantList(ctx, r)
		},
		CheckOwner: func(ctx context.Context, location string, settings map[string][]byte) error {
			disks, err := backupWitness{f.n.client}.Disks(ctx)
			if err != nil {
				return err
			}
			return f.pieces.writer.CheckOwner(ctx, location, disks, settings)
		},
	}
}
