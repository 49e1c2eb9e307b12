package auth

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// A certificate stays valid after its user is deleted, and names any later user of that name. So State remembers the names
// of the users of deleted tenants. A certificate with such a name is accepted only for a user that has no password, and
// thus no other way to log in.
//
// A JWT can outlive its user in the same way. A service that signs JWTs does not know the auth revision, so it claims
// a large one, which is also later than the creation of any successor. For a remembered name, a token is therefore
// accepted only if the cluster has reached its revision.

// deletedNamesMax limits the remembered names that are not in use. Like sizeMax, it must be the same on all replicas.
const deletedNamesMax = 10_000

// nameHash gives names a fixed size, and keeps those of former customers out of backups.
func nameHash(name string) uint64 {
	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(sum[:])
}

// withDeleted returns the record of deleted names with some more, or nil if it does not change.
func (s *State) withDeleted(names []string) *pontoonpb.AuthDeletedNames {
	if s.release06 || len(names) == 0 {
		return nil
	}
	next := &pontoonpb.AuthDeletedNames{Hashes: slices.Clone(s.deleted.GetHashes()), Overflowed: s.deleted.GetOverflowed()}
	added := map[uint64]bool{}
	for _, name := range names {
		added[nameHash(name)] = true
	}
	next.Hashes = slices.DeleteFunc(next.Hashes, func(h uint64) bool { return added[h] })
	for _, name := range names {
		next.Hashes = append(next.Hashes, nameHash(name))
	}
	if len(next.Hashes) > deletedNamesMax {
		s.dropOldest(next)
	}
	return next
}

// dropOldest enforces deletedNamesMax. A name in use is kept, because its old certificate would open the successor.
func (s *State) dropOldest(d *pontoonpb.AuthDeletedNames) {
	inUse := map[uint64]bool{}
	for name := range s.users {
		inUse[nameHash(name)] = true
	}
	for _, t := range s.tenants {
		for _, name := range t.Members {
			inUse[nameHash(name)] = !t.Deleting
		}
	}
	excess := -deletedNamesMax
	for _, h := range d.Hashes {
		if !inUse[h] {
			excess++
		}
	}
	d.Hashes = slices.DeleteFunc(d.Hashes, func(h uint64) bool {
		if excess <= 0 || inUse[h] {
			return false
		}
		excess, d.Overflowed = excess-1, true
		return true
	})
}

// MigrateDeletedNames remembers the tenants that the rules of 0.6.0 have deleted, as far as the last changes name them.
// It returns the changed records. A name that is in use again is skipped, because its clients may rely on certificates.
func (s *State) MigrateDeletedNames() []Record {
	var names []string
	for _, c := range s.changes {
		if c.Method != "TenantRemove" || len(c.Names) == 0 {
			continue
		}
		if name := c.Names[0]; s.users[name] == nil && s.memberOf(name) == nil && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	// This raises the auth revision, or the next backups would reuse a file of users without the names.
	return s.commit(&pontoonpb.AuthCommand{Method: "FinishUpgrade"}, &edit{deletedNames: s.withDeleted(names)})
}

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
