package node

import (
	"context"

	"github.com/pontoon-kv/pontoon/auth"
	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/etcddir"
)

// save returns the users and roles for a snapshot or a backup.
func (u *users) save(ctx context.Context) (etcdfile.Auth, error) {
	c, err := u.current(ctx)
	if err != nil {
		return etcdfile.Auth{}, err
	}
	return etcddir.SaveUsers(c)
}

// importedUsers returns the state of a new cluster that begins with saved users and roles; nil: with none.
func importedUsers(saved etcdfile.Auth) (*auth.State, error) { return etcddir.LoadUsers(saved) }
