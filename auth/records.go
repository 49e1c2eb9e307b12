package auth

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/protobuf/proto"
)

// Record is one key of the replicated state on disk, with its value:
//
//	c <version>   AuthChange   8 bytes, big-endian
//	d             AuthDeletedNames
//	r <name>      AuthRole
//	s             AuthState    without changes
//	t <prefix>    AuthTenant
//	u <name>      AuthUser
//	x <key>       AuthRetired  see tenancy.RetiredKey
//
// A record without a value (nil) is deleted. Values must not be modified.
type Record struct {
	Key   []byte
	Value proto.Message
}

// The kinds of records.
const (
	kindChange  = 'c'
	kindDeleted = 'd'
	kindRole    = 'r'
	kindState   = 's'
	kindTenant  = 't'
	kindUser    = 'u'
	kindRetired = 'x'
)

func recordKey(kind byte, name string) []byte { return append([]byte{kind}, name...) }

func changeKey(version uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{kindChange}, version)
}

// Records returns the whole state.
func (s *State) Records() []Record {
	records := []Record{{Key: []byte{kindState}, Value: s.state}}
	for _, c := range s.changes {
		records = append(records, Record{Key: changeKey(c.GetVersion()), Value: c})
	}
	if s.deleted != nil {
		records = append(records, Record{Key: []byte{kindDeleted}, Value: s.deleted})
	}
	for _, r := range sortedRoles(s.roles) {
		records = append(records, Record{Key: recordKey(kindRole, r.GetName()), Value: r})
	}
	for _, t := range sortedTenants(s.tenants) {
		records = append(records, Record{Key: recordKey(kindTenant, string(t.Prefix)), Value: t})
	}
	for _, u := range sortedUsers(s.users) {
		records = append(records, Record{Key: recordKey(kindUser, u.GetName()), Value: u})
	}
	for _, r := range s.retired.records.sorted() {
		records = append(records, Record{Key: recordKey(kindRetired, tenancy.RetiredKey(r)), Value: r})
	}
	return records
}

// Load adds a record from the disk to a new state. Records must come in the order of their keys.
func (s *State) Load(key, value []byte) error {
	if len(key) == 0 {
		return errors.New("auth: a record has no key")
	}
	switch key[0] {
	case kindChange:
		return load(key, value, &pontoonpb.AuthChange{}, func(c *pontoonpb.AuthChange) {
			s.changes = append(s.changes, c)
		})
	case kindDeleted:
		return load(key, value, &pontoonpb.AuthDeletedNames{}, func(d *pontoonpb.AuthDeletedNames) { s.deleted = d })
	case kindRole:
		return load(key, value, &pontoonpb.AuthRole{}, func(r *pontoonpb.AuthRole) {
			s.size += roleWeight(r) - roleWeight(s.roles[r.GetName()])
			s.roles[r.GetName()] = r
		})
	case kindState:
		return load(key, value, &pontoonpb.AuthState{}, func(m *pontoonpb.AuthState) {
			s.state = m
			s.journal.start = m.GetVersion()
		})
	case kindTenant:
		return load(key, value, &pontoonpb.AuthTenant{}, func(t *pontoonpb.AuthTenant) {
			s.size += tenantWeight(t) - tenantWeight(s.Tenant(t.Prefix))
			s.tenants[string(t.Prefix)] = t
		})
	case kindUser:
		return load(key, value, &pontoonpb.AuthUser{}, func(u *pontoonpb.AuthUser) {
			s.size += userWeight(u) - userWeight(s.users[u.GetName()])
			s.users[u.GetName()] = u
		})
	case kindRetired:
		return load(key, value, &pontoonpb.AuthRetired{}, s.retired.put)
	}
	return fmt.Errorf("auth: unknown record %q: it was written by a newer release", cut(string(key), keyMax))
}

func load[M proto.Message](key, value []byte, m M, add func(M)) error {
	if err := proto.Unmarshal(value, m); err != nil {
		// The message is not part of the error, as it may have a password's hash.
		return fmt.Errorf("auth: record %q is corrupt", cut(string(key), keyMax))
	}
	add(m)
	return nil
}
