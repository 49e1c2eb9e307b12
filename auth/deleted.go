package auth

import (
	"encoding/binary"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Releases 0.7.0 and 0.8.0 let another customer have the name of a deleted tenant's user. They remembered such names, and
// these checks keep the old credentials away from the successors:
//
//   - A certificate is accepted only for a user that has no password, and thus no other way to log in.
//   - A token is accepted only if the cluster has reached its revision. A service that signs JWTs does not know the auth
//     revision, so it claims a large one, which is also later than the creation of any successor.
//
// After MigrateRetired, the record has only the names that may have been reused. It gains one only through reviveName.

// nameHash is tenancy.NameHash as a number.
func nameHash(name string) uint64 { return binary.BigEndian.Uint64(tenancy.NameHash(name)) }

// RestoreDeletedNames sets the record of deleted names, which may be nil, in a state that FromEtcd has just returned.
func (s *State) RestoreDeletedNames(d *pontoonpb.AuthDeletedNames) { s.deleted = d }

// deletedNames is a copy's record of deleted names.
type deletedNames struct {
	record *pontoonpb.AuthDeletedNames
	hashes map[uint64]bool
}

func indexDeleted(record *pontoonpb.AuthDeletedNames) deletedNames {
	d := deletedNames{record, make(map[uint64]bool, len(record.Hashes))}
	for _, h := range record.Hashes {
		d.hashes[h] = true
	}
	return d
}

// DeletedNames returns the record of the names of deleted tenants' users, or nil.
func (c *Copy) DeletedNames() *pontoonpb.AuthDeletedNames {
	if c == nil {
		return nil
	}
	return c.deleted.record
}

// WasDeleted reports whether a name is in DeletedNames.
func (c *Copy) WasDeleted(name string) bool {
	return c != nil && len(c.deleted.hashes) > 0 && c.deleted.hashes[nameHash(name)]
}

// rejectsCertificate reports whether a client's certificate may be a deleted tenant's. u is the user of that name, or nil.
func rejectsCertificate(id Identity, u *pontoonpb.AuthUser, wasDeleted func(string) bool) bool {
	return id.Since == Certified && !u.GetNoPassword() && wasDeleted(id.User)
}

// rejectsToken reports whether a client's token may be a deleted tenant's. A valid token that is newer than the copy is
// rejected too, so the caller must refresh the copy before it believes this, as with every refusal.
func (c *Copy) rejectsToken(id Identity) bool {
	claimsFuture := id.Since != Certified && id.Since > c.Revision()
	return claimsFuture && c.WasDeleted(id.User)
}

func (s *State) wasDeleted(name string) bool {
	return slices.Contains(s.deleted.GetHashes(), nameHash(name))
}
