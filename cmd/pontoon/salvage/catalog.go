package salvage

import (
	"context"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/placement/setting"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// withCatalog returns a configuration whose snapshots have the quotas, the rules, the tenants' floors and the last
// deletion of the surviving catalog. A cluster that runs on the copies has none of them.
func (v *survivors) withCatalog(cfg backup.Config) backup.Config {
	cfg.Settings = func(context.Context) (map[string][]byte, error) {
		return setting.Portable(v.catalog.Settings()), nil
	}
	cfg.TenantDeleted = func(context.Context) (ids.Revision, error) {
		value, _ := v.catalog.Setting(tenancy.DeletionSetting)
		return tenancy.ParseDeletion(value), nil
	}
	readUsers := cfg.Auth
	cfg.Auth = func(ctx context.Context) (etcdfile.Auth, error) {
		users, err := readUsers(ctx)
		for _, row := range v.catalog.FloorsSince(0).Rows {
			users.Floors = append(users.Floors, etcdfile.Floor{Prefix: row.Prefix, Revision: ids.Revision(row.Revision)})
		}
		return users, err
	}
	return cfg
}
