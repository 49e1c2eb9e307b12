package etcdfile

import (
	"bytes"
	"encoding/binary"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// Auth are the users and roles of a store, as etcd keeps them. The zero value is that of a new store.
type Auth struct {
	Enabled bool `json:"enabled,omitempty"` // clients have to log in
	// Revision is etcd's auth revision, which counts the changes. The first one is 1.
	Revision uint64 `json:"revision"`
	// Users and Roles are authpb.User and authpb.Role, under their names. Users have the hashes of passwords.
	Users []Record `json:"users,omitempty"`
	Roles []Record `json:"roles,omitempty"`
	// Namespaced are the users with a namespace. They are not in Users.
	Namespaced []NamespacedUser `json:"namespaced,omitempty"`
	// Tenants are the records of the namespaces. Files of 0.5.0 have none.
	Tenants []*pontoonpb.AuthTenant `json:"tenants,omitempty"`
	// Floors are the tenants' last compactions, by prefix. They change without a new Revision.
	Floors []Floor `json:"floors,omitempty"`
	// DeletedNames are those of the users of deleted tenants. Release 0.6.0 ignores them.
	DeletedNames *pontoonpb.AuthDeletedNames `json:"deletedNames,omitempty"`
	// Retired are the names and prefixes that are reserved for former customers. Release 0.8.0 ignores them.
	Retired []*pontoonpb.AuthRetired `json:"retired,omitempty"`
}

// IsZero reports whether nothing was ever changed.
func (a Auth) IsZero() bool {
	return !a.Enabled && a.Revision <= 1 && len(a.Users)+len(a.Roles) == 0
}

const (
	authBucket  = "auth"
	usersBucket = "authUsers"
	rolesBucket = "authRoles"

	enabledKey      = "authEnabled"
	authRevisionKey = "authRevision"
)

func (a *Auth) buckets() []Bucket {
	enabled := []byte{0}
	if a.Enabled {
		enabled[0] = 1
	}
	buckets := []Bucket{
		{authBucket, []Record{
			{[]byte(enabledKey), enabled},
			{[]byte(authRevisionKey), binary.BigEndian.AppendUint64(nil, max(a.Revision, 1))},
		}},
		{usersBucket, a.Users},
		{rolesBucket, a.Roles},
	}
	if len(a.Namespaced) > 0 {
		buckets = append(buckets, Bucket{namespacesBucket, a.namespacedRecords()})
	}
	return append(buckets, a.tenantBuckets()...)
}

// auth reads the users and roles.
func (f *File) auth() (a Auth, err error) {
	err = f.Records(authBucket, func(key, value []byte) (err error) {
		switch string(key) {
		case enabledKey:
			a.Enabled = bytes.Equal(value, []byte{1})
		case authRevisionKey:
			a.Revision, err = number(key, value)
		}
		return err
	})
	if err == nil {
		a.Users, err = f.all(usersBucket)
	}
	if err == nil {
		a.Roles, err = f.all(rolesBucket)
	}
	if err != nil || a.IsZero() {
		return Auth{}, err
	}
	return a, nil
}

// all returns the records of a small bucket.
func (f *File) all(name string) (out []Record, err error) {
	err = f.Records(name, func(key, value []byte) error {
		out = append(out, Record{bytes.Clone(key), bytes.Clone(value)})
		return nil
	})
	return out, err
}
