package catalog

import (
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// tenantFloors has the last compaction of each tenant. It is separate from users and settings, because it changes
// often, and each change of those is costly on every node.
type tenantFloors struct {
	rows    map[string]*pontoonpb.TenantFloor // by prefix; replaced, never modified
	version uint64
	reset   uint64 // copies of earlier versions may have rows that are gone
}

// FloorsVersion counts the changes of the tenants' floors.
func (k *Catalog) FloorsVersion() uint64 { return k.floors.version }

// FloorsSince returns what a copy of the tenants' floors lacks.
func (k *Catalog) FloorsSince(version uint64) *pontoonpb.TenantFloors {
	out := &pontoonpb.TenantFloors{Version: k.floors.version, Whole: version < k.floors.reset}
	for _, row := range k.floors.rows {
		if out.Whole || row.Version > version {
			out.Rows = append(out.Rows, row)
		}
	}
	return out
}

// compactTenant is compact for one tenant. The proposer has checked that the revision exists.
func (k *Catalog) compactTenant(c *pontoonpb.TenantFloor) (Result, []Record) {
	t, last := k.auth.Tenant(c.GetPrefix()), k.floors.rows[string(c.GetPrefix())]
	switch {
	case t == nil:
		return Result{Err: tenancy.ErrGone}, nil
	case c.Revision < t.Start || c.Revision <= max(int64(k.floor), last.GetRevision()):
		return Result{Err: rpctypes.ErrGRPCCompacted}, nil
	}
	k.floors.version++
	row := &pontoonpb.TenantFloor{Prefix: c.Prefix, Revision: c.Revision, Version: k.floors.version}
	k.floors.rows[string(row.Prefix)] = row
	return Result{}, []Record{k.counters(), record(kindFloor, row.Prefix, row)}
}

// dropFloors deletes the rows of tenants that are gone.
func (k *Catalog) dropFloors() (records []Record) {
	for prefix, row := range k.floors.rows {
		if k.auth.Tenant(row.Prefix) == nil {
			delete(k.floors.rows, prefix)
			records = append(records, record(kindFloor, row.Prefix, nil))
		}
	}
	if len(records) == 0 {
		return nil
	}
	k.floors.version++
	k.floors.reset = k.floors.version
	return append(records, k.counters())
}

func (k *Catalog) loadFloor(value []byte) error {
	row := &pontoonpb.TenantFloor{}
	if err := proto.Unmarshal(value, row); err != nil {
		return err
	}
	k.floors.rows[string(row.Prefix)] = row
	return nil
}
