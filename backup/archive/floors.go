package archive

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
)

// floorsDigest returns the value of Users.Floors.
func floorsDigest(salt string, auth *etcdfile.Auth) string {
	if len(auth.Tenants) == 0 {
		return ""
	}
	return shortHash(fmt.Sprintf("%s %x", salt, auth.Floors))
}

// withFloors gives the tenants of a point the floors that a backup has recorded, which must not be older than the point.
// If that backup cannot tell, the tenants get no history.
func (a *Archive) withFloors(ctx context.Context, auth etcdfile.Auth, p *Point, m *Manifest) (etcdfile.Auth, error) {
	var later etcdfile.Auth
	recordsFloors := m.Users != nil && m.Users.Floors != ""
	if len(auth.Tenants) > 0 && recordsFloors && a.canDecrypt(m) {
		read, err := a.authOf(ctx, m)
		if err == nil {
			later = read
		} else if !isDamaged(err) {
			return etcdfile.Auth{}, err
		}
	}
	auth.Floors = saved.Floors(auth.Tenants, later, p.Revision)
	return auth, nil
}

// exportAuth returns the tenants for a file of one tenant. Their floors are the newest backup's, because the file must lack
// what a tenant has compacted away since the point, too.
func (a *Archive) exportAuth(ctx context.Context, p *Point) (etcdfile.Auth, error) {
	auth, err := a.AuthAt(ctx, p)
	if err != nil {
		return etcdfile.Auth{}, err
	}
	if len(auth.Tenants) == 0 {
		return auth, nil
	}
	l, err := a.list(ctx)
	if err != nil {
		return etcdfile.Auth{}, err
	}
	newest, err := a.Manifest(ctx, l.newest)
	if err != nil && !isDamaged(err) {
		return etcdfile.Auth{}, err
	}
	if !p.top.sameHistory(newest) {
		newest = &Manifest{} // it records no floors
	}
	return a.withFloors(ctx, auth, p, newest)
}
