package archive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"

	"filippo.io/age"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/etcdfile/saved"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Users and roles have no revisions of the store, and no history. Each backup has them as they were when it
// was finished, in an object beside its pieces.

// namespacesMarker names an empty, and thus invalid, user in files that have namespaces. Release 0.4.0 would skip the users
// with namespaces; this makes its import fail with the name instead. With a new manifest format, its `backup verify` would
// mark intact backups as corrupt.
const namespacesMarker = "namespaces (need Pontoon 0.5.0 or later)"

// startsMarker does the same to release 0.5.0, which would show tenants the history of their predecessors.
const startsMarker = "tenants (need Pontoon 0.6.0 or later)"

func isMarker(r etcdfile.Record) bool {
	return len(r.Value) == 0 && (string(r.Key) == namespacesMarker || string(r.Key) == startsMarker)
}

// saveUsers writes the users and roles for a backup. If nothing has changed, it returns those of the base.
func (r *run) saveUsers(ctx context.Context, m *Manifest) (*Users, error) {
	auth, err := r.o.Auth(ctx)
	if err != nil || auth.IsZero() {
		return nil, err
	}
	base, floors := r.at.base, floorsDigest(r.salt(), &auth)
	if base != nil && base.Users != nil && base.Users.describes(&auth) && base.Users.Floors == floors {
		return base.Users, nil
	}
	if len(auth.Namespaced) > 0 {
		auth.Users = append(slices.Clip(auth.Users), etcdfile.Record{Key: []byte(namespacesMarker)})
	}
	if slices.ContainsFunc(auth.Tenants, func(t *pontoonpb.AuthTenant) bool { return t.Start > 0 }) {
		auth.Users = append(slices.Clip(auth.Users), etcdfile.Record{Key: []byte(startsMarker)})
	}
	data, err := json.Marshal(auth)
	if err != nil {
		return nil, err
	}
	f, err := r.a.writeFile(ctx, m, "users", data)
	return &Users{
		Enabled: auth.Enabled, Revision: auth.Revision, Floors: floors, Name: f.name, Size: f.size, SHA256: f.sha256,
	}, err
}

func (u *Users) describes(auth *etcdfile.Auth) bool {
	return u.Enabled == auth.Enabled && u.Revision == auth.Revision
}

// writeFile writes a small data file of a backup, and reads it back.
func (a *Archive) writeFile(ctx context.Context, m *Manifest, kind string, data []byte) (file, error) {
	recipients, err := ParseRecipients(m.Recipients)
	if err != nil {
		return file{}, err
	}
	name := fmt.Sprintf("%s%s-%016x.json", pieceDir(m.Base, m.Revision), kind, rand.Uint64())
	if len(recipients) > 0 {
		name += sealedExt
	}
	up := a.upload(ctx, name)
	if err = up.finish(writeSealed(up, data, recipients)); err == nil {
		err = a.readBack(ctx, up)
	}
	return file{name, up.size, up.sum.Sum(nil)}, err
}

// writeSealed writes data, encrypted if there are recipients.
func writeSealed(w io.Writer, data []byte, recipients []age.Recipient) error {
	if len(recipients) == 0 {
		_, err := w.Write(data)
		return err
	}
	sealed, err := age.Encrypt(w, recipients...)
	if err != nil {
		return err
	}
	_, err = sealed.Write(data)
	return errors.Join(err, sealed.Close())
}

// readFile reads what writeFile has written.
func (a *Archive) readFile(ctx context.Context, f file, to any) error {
	identities, err := a.identitiesFor(f.name)
	if err != nil {
		return err
	}
	o := a.open(ctx, f.name)
	defer func() { _ = o.Close() }()
	var r io.Reader = o
	if len(identities) > 0 {
		if r, err = age.Decrypt(o, identities...); err != nil {
			return o.explain(f, err)
		}
	}
	data, err := io.ReadAll(r)
	if err == nil {
		err = o.verify(f)
	}
	if err == nil {
		err = json.Unmarshal(data, to)
	}
	return o.explain(f, err)
}

// AuthAt returns the likely users, roles and tenants at a point, without floors. It serves to look up tenants. A restore
// must use UsersAt.
func (a *Archive) AuthAt(ctx context.Context, p *Point) (etcdfile.Auth, error) {
	if p.stateErr != nil {
		return etcdfile.Auth{}, p.stateErr
	}
	before, err := a.authOf(ctx, p.state)
	before.Floors = nil
	if err != nil || p.state.Revision >= p.Revision {
		return saved.At(before, p.Revision), err
	}
	after, err := a.authOf(ctx, p.top)
	after.Floors = nil
	if isDamaged(err) && len(saved.Tenants(before)) == 0 {
		return before, nil // no tenant can have been replaced
	} else if err != nil {
		return etcdfile.Auth{}, err
	}
	return saved.Between(before, after, p.Revision), nil
}

// Auth returns the users and roles of the last backup up to a revision. If there is none, they are those of
// the first one after it. A restore uses UsersAt, because several backups can have the same revision.
func (a *Archive) Auth(ctx context.Context, at ids.Revision) (auth etcdfile.Auth, err error) {
	refs, err := a.Backups(ctx)
	if err != nil {
		return auth, err
	}
	if len(refs) == 0 {
		return auth, &GoneError{Revision: at}
	}
	m, err := a.Manifest(ctx, refs[max(firstAt(refs, at+1)-1, 0)])
	if err != nil {
		return auth, err
	}
	return a.authOf(ctx, m)
}

func (a *Archive) authOf(ctx context.Context, m *Manifest) (auth etcdfile.Auth, err error) {
	u := m.Users
	if m.legacy() {
		u, err = a.legacyUsers(ctx, m)
	}
	if u == nil || err != nil {
		return auth, err
	}
	if err = a.readFile(ctx, u.file(), &auth); err == nil && !u.describes(&auth) {
		err = &DamagedError{Object: u.Name, Cause: errors.New("its auth revision differs from the manifest")}
	}
	auth.Users = slices.DeleteFunc(auth.Users, isMarker)
	return auth, err
}
