package archive

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Settings names the file with the cluster's settings, such as quotas. It is encrypted like the pieces,
// because quotas name prefixes and users. Increments name the file of their base until something changes.
type Settings struct {
	// Digest is a hash of the content. It lets the cluster detect a change in a file that it cannot decrypt.
	Digest string `json:"digest"`

	Name   string `json:"name"`
	Size   int64  `json:"size"`
	SHA256 []byte `json:"sha256"`
}

// saveSettings writes the settings for a backup. If nothing has changed, it returns those of the base.
func (r *run) saveSettings(ctx context.Context, m *Manifest) (*Settings, error) {
	settings, err := r.o.Settings(ctx)
	if err != nil || len(settings) == 0 {
		return nil, err
	}
	data, err := json.Marshal(settings)
	if err != nil {
		return nil, err
	}
	digest := fmt.Sprintf("%x", sha256.Sum256(slices.Concat([]byte(r.salt()), data)))
	if base := r.at.base; base != nil && base.Settings != nil && base.Settings.Digest == digest {
		return base.Settings, nil
	}
	f, err := r.a.writeFile(ctx, m, "settings", data)
	return &Settings{Digest: digest, Name: f.name, Size: f.size, SHA256: f.sha256}, err
}

// SettingsAt returns the cluster's settings at a point. found is false if the backup is of an earlier release,
// which did not save them.
func (a *Archive) SettingsAt(ctx context.Context, p *Point) (all map[string][]byte, found bool, err error) {
	if p.stateErr != nil || p.state.legacy() {
		return nil, false, p.stateErr
	}
	if s := p.state.Settings; s != nil {
		err = a.readFile(ctx, s.file(), &all)
	}
	return all, true, err
}

// NewTenants returns the tenants that a restore gets from the backup after its point, and the settings of that backup.
// SettingsAt has none for them, or a predecessor's.
func (a *Archive) NewTenants(
	ctx context.Context, p *Point, from UsersFrom,
) (tenants []*pontoonpb.AuthTenant, settings map[string][]byte, err error) {
	if p.stateErr != nil {
		return nil, nil, p.stateErr
	}
	var later *Manifest
	switch { // as in UsersAt
	case p.between() && from == UsersFromLater:
		later = p.later()
	case p.state.Revision < p.Revision:
		later = p.top
	default:
		return nil, nil, nil
	}
	after, err := a.tenantsOf(ctx, later)
	if err != nil || len(after) == 0 {
		return nil, nil, err
	}
	before, err := a.tenantsOf(ctx, p.state)
	if err != nil {
		return nil, nil, err
	}
	for _, t := range after {
		known := slices.ContainsFunc(before, func(old *pontoonpb.AuthTenant) bool { return tenancy.Same(old, t) })
		existed := t.Start > 0 && t.Created <= int64(p.Revision) // a namespace of 0.5.0 has no start
		if existed && !known {
			tenants = append(tenants, t)
		}
	}
	if len(tenants) > 0 && later.Settings != nil {
		err = a.readFile(ctx, later.Settings.file(), &settings)
	}
	return tenants, settings, err
}

// tenantsOf returns the tenants of a backup. It has none if its users are corrupt, because no restore gets them then.
func (a *Archive) tenantsOf(ctx context.Context, m *Manifest) ([]*pontoonpb.AuthTenant, error) {
	auth, err := a.authOf(ctx, m)
	if isDamaged(err) {
		return nil, nil
	}
	return saved.Tenants(auth), err
}
