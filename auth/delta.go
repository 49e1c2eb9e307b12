package auth

import "github.com/pontoon-kv/pontoon/proto/pontoonpb"

// journalMax bounds a journal, in bytes. It then has the last 50,000 changes or so.
const journalMax = 4 << 20

// touched says that a user or role was changed or deleted.
type touched struct {
	version uint64
	kind    byte // kindUser, kindRole, kindTenant, kindRetired or kindDeleted
	name    string
}

func (t touched) weight() int { return 48 + len(t.name) }

// journal has what was touched last, oldest first. So a copy gets what it lacks, and nothing else. It is not
// replicated: a replica that has forgotten more sends more.
type journal struct {
	// start is the version after which nothing is missing.
	start   uint64
	entries []touched
	size    int // weight of entries
	max     int // of size
}

func (j *journal) add(t touched) {
	j.entries = append(j.entries, t)
	j.size += t.weight()
	for j.size > j.max {
		j.start = j.entries[0].version
		j.size -= j.entries[0].weight()
		j.entries = j.entries[1:]
	}
}

// Since returns what has changed since a version, or nil if nothing has. If have is true, the asking copy has
// that version. The answer is the whole state if the copy has none, or one so old that deletions since then
// are forgotten.
func (s *State) Since(version uint64, have bool) *pontoonpb.AuthDelta {
	switch {
	case have && version >= s.Version():
		return nil
	case !have, version < s.journal.start:
		return &pontoonpb.AuthDelta{
			Whole: true, State: s.state, Users: sortedUsers(s.users), Roles: sortedRoles(s.roles), Tenants: sortedTenants(s.tenants),
			DeletedNames: s.deleted, Retired: s.retired.records.sorted(),
		}
	}
	d := &pontoonpb.AuthDelta{State: s.state}
	type thing struct {
		kind byte
		name string
	}
	seen := map[thing]bool{}
	for i := len(s.journal.entries) - 1; i >= 0 && s.journal.entries[i].version > version; i-- {
		t := s.journal.entries[i]
		if seen[thing{t.kind, t.name}] {
			continue
		}
		seen[thing{t.kind, t.name}] = true
		switch t.kind {
		case kindUser:
			if u := s.users[t.name]; u != nil {
				d.Users = append(d.Users, u)
			} else {
				d.DeletedUsers = append(d.DeletedUsers, t.name)
			}
		case kindTenant:
			if tenant := s.tenants[t.name]; tenant != nil {
				d.Tenants = append(d.Tenants, tenant)
			} else {
				d.DeletedTenants = append(d.DeletedTenants, []byte(t.name))
			}
		case kindRetired:
			if r := s.retired.records[t.name]; r != nil {
				d.Retired = append(d.Retired, r)
			} else {
				d.DeletedRetired = append(d.DeletedRetired, []byte(t.name))
			}
		case kindDeleted:
			d.DeletedNames = s.deleted
		case kindRole:
			if r := s.roles[t.name]; r != nil {
				d.Roles = append(d.Roles, r)
			} else {
				d.DeletedRoles = append(d.DeletedRoles, t.name)
			}
		}
	}
	return d
}
