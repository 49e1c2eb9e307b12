// Package leaseowner says whom a lease belongs to, and which leases a request may see.
//
// A lease's record has its Owner, which never changes. Requests that go to the record carry a Filter. Puts do not go
// there, so they carry Pins instead.
package leaseowner

import "github.com/pontoon-kv/pontoon/proto/pontoonpb"

// Owner is the user that a lease was granted to, with its namespace at that time. Either may be empty. The namespace
// decides who sees the lease, and the user whose quota it counts against.
type Owner struct{ User, Namespace string }

// FromProto is the inverse of Owner.Proto.
func FromProto(o *pontoonpb.LeaseOwner) Owner {
	return Owner{User: o.GetUser(), Namespace: string(o.GetNamespace())}
}

// Proto returns nil for the zero Owner, so that the record of such a lease is the same as in release 0.4.0.
func (o Owner) Proto() *pontoonpb.LeaseOwner {
	if o == (Owner{}) {
		return nil
	}
	return &pontoonpb.LeaseOwner{User: o.User, Namespace: []byte(o.Namespace)}
}

// Tenant returns what the owner shares with all other users of its namespace. Outside namespaces, each user is a tenant.
func (o Owner) Tenant() Owner {
	if o.Namespace != "" {
		o.User = ""
	}
	return o
}

// Filter selects leases by their owners. Nil selects all.
type Filter = *pontoonpb.LeaseFilter

// InNamespace selects the leases of a namespace, or those outside all namespaces if it is empty.
func InNamespace(namespace string) Filter {
	return &pontoonpb.LeaseFilter{ByNamespace: true, Namespace: []byte(namespace)}
}

// Matches reports whether a filter selects the owner's leases.
func (o Owner) Matches(f Filter) bool {
	return f == nil || (f.User == "" || f.User == o.User) && (!f.ByNamespace || string(f.Namespace) == o.Namespace)
}

// Pins has, by lease ID, the only incarnation that a request may attach keys to: the one whose owner was checked. It is 0
// if the lease was missing or hidden. So the request cannot reach a lease that another tenant grants with the same ID
// after the check. Leases that are not listed are unrestricted.
type Pins map[int64]uint64

// Hides reports whether the request must treat a lease as missing, whatever its incarnation.
func (p Pins) Hides(id int64) bool {
	pinned, ok := p[id]
	return ok && pinned == 0
}

// Allows reports whether the request may attach keys to an incarnation of a lease.
func (p Pins) Allows(id int64, incarnation uint64) bool {
	pinned, ok := p[id]
	return !ok || pinned != 0 && pinned == incarnation
}
