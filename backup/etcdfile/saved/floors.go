package saved

import (
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Floors returns the floors of tenants for the keys at a revision. later is what was saved at that revision or after it.
// A tenant that later lacks may have compacted everything, so it gets no history.
func Floors(tenants []*pontoonpb.AuthTenant, later etcdfile.Auth, at ids.Revision) (floors []etcdfile.Floor) {
	known := map[string]*pontoonpb.AuthTenant{}
	for _, t := range later.Tenants {
		known[string(t.Prefix)] = t
	}
	compacted := map[string]ids.Revision{}
	for _, f := range later.Floors {
		compacted[string(f.Prefix)] = f.Revision
	}
	for _, t := range tenants {
		floor := at
		if tenancy.Same(t, known[string(t.Prefix)]) {
			floor = min(at, compacted[string(t.Prefix)])
		}
		if floor > 0 {
			floors = append(floors, etcdfile.Floor{Prefix: t.Prefix, Revision: floor})
		}
	}
	return floors
}
