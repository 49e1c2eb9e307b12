package backupcmd

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/archive"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/placement/rule"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// SettingsAt returns the settings for a restore of the whole cluster: those of the backup before the point, except that a
// tenant that only the next backup has gets its quotas and rules from that one. found is as in archive.Archive.SettingsAt.
func SettingsAt(
	ctx context.Context, a *archive.Archive, p *archive.Point, from archive.UsersFrom,
) (settings map[string][]byte, found bool, err error) {
	earlier, found, err := a.SettingsAt(ctx, p)
	if err != nil {
		return nil, false, err
	}
	tenants, later, err := a.NewTenants(ctx, p, from)
	if err != nil {
		return nil, false, err
	}
	ofNewTenant := func(name string) bool {
		return slices.ContainsFunc(tenants, func(t *pontoonpb.AuthTenant) bool { return isSettingOf(t, name) })
	}
	settings = map[string][]byte{}
	maps.Copy(settings, earlier)
	maps.DeleteFunc(settings, func(name string, _ []byte) bool { return ofNewTenant(name) })
	for name, value := range later {
		if ofNewTenant(name) {
			settings[name] = value
		}
	}
	return settings, found, nil
}

// isSettingOf reports whether a setting is a quota or a placement rule for a tenant's keys or users.
func isSettingOf(t *pontoonpb.AuthTenant, name string) bool {
	if prefix, isRule := strings.CutPrefix(name, rule.SettingPrefix); isRule {
		return strings.HasPrefix(prefix, string(t.Prefix))
	}
	if !quota.IsSetting(name) {
		return false
	}
	q, _, _ := quota.Parse(name, nil) // without a value, it cannot fail
	return strings.HasPrefix(q.Prefix, string(t.Prefix)) || slices.Contains(t.Members, q.User)
}
