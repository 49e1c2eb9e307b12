package etcdfile

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/protoscan"
	"google.golang.org/protobuf/encoding/protowire"
)

// NamespacedUser is a user with a namespace. Such users are stored apart from the others, so that a server without
// namespaces does not restore them at all, instead of giving them other keys than they had.
type NamespacedUser struct {
	User      Record `json:"user"`
	Namespace []byte `json:"namespace"`
}

const (
	// namespacesBucket is named for the error of Pontoon 0.4.0, which quotes it.
	namespacesBucket = "namespaces (need Pontoon 0.5.0 or later)"
	// requiredFlag makes a Pontoon that does not know the bucket reject the file.
	// bbolt ignores and preserves it, so etcd still restores the rest.
	requiredFlag = 1 << 16
)

// The fields of a record in namespacesBucket, whose key is the user's name.
const (
	fieldUser         = 1
	fieldNamespace    = 2
	fieldAuthRevision = 3
)

func flagsOf(bucket string) uint32 {
	if bucket == namespacesBucket || bucket == startsBucket {
		return bucketFlag | requiredFlag
	}
	return bucketFlag
}

// Namespaces returns the distinct namespaces, sorted.
func (a *Auth) Namespaces() (out []string) {
	for _, u := range a.Namespaced {
		out = append(out, string(u.Namespace))
	}
	for _, t := range a.Tenants {
		if t.Name != "" { // an unnamed tenant without users is only a former namespace
			out = append(out, string(t.Prefix))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func (a *Auth) namespacedRecords() (out []Record) {
	for _, u := range a.Namespaced {
		value := appendBytes(appendBytes(nil, fieldUser, u.User.Value), fieldNamespace, u.Namespace)
		out = append(out, Record{u.User.Key, appendInt(value, fieldAuthRevision, int64(a.Revision))})
	}
	return out
}

// readNamespaces adds the users with namespaces to c, which has the other users and the leases.
//
// An etcd that was restored from the file keeps the bucket without knowing it. Once its users or roles have changed, the
// bucket is outdated: it would bring back logins that the operator could neither see nor delete.
func (f *File) readNamespaces(c *Content) error {
	outdated := false
	err := f.Records(namespacesBucket, func(key, value []byte) error {
		u := NamespacedUser{User: Record{Key: bytes.Clone(key)}}
		ok := protoscan.Fields(value, func(field protowire.Number, n uint64, b []byte) {
			switch field {
			case fieldUser:
				u.User.Value = bytes.Clone(b)
			case fieldNamespace:
				u.Namespace = bytes.Clone(b)
			case fieldAuthRevision:
				outdated = outdated || n != c.Auth.Revision
			}
		})
		if !ok || len(u.Namespace) == 0 {
			return damaged("failed to decode the namespace of user %.100q", key)
		}
		c.Auth.Namespaced = append(c.Auth.Namespaced, u)
		return nil
	})
	if outdated {
		c.Auth.Namespaced = nil
		for i := range c.Leases {
			c.Leases[i].Owner.Namespace = ""
		}
	}
	return err
}
