package auth

import (
	"bytes"
	"slices"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// openEnded reports whether a request or permission reaches from its key to the end of all keys.
func openEnded(end []byte) bool { return len(end) == 1 && end[0] == 0 }

// validSpan reports whether a permission may be on these keys.
func validSpan(key, end []byte) bool {
	return len(key) > 0 && (len(end) == 0 || openEnded(end) || bytes.Compare(key, end) < 0)
}

// pieces are the keys for which a set of roles has one kind of permission: the bounds of disjoint pieces,
// start and end in turn, in strictly rising order. So a key is in a piece if an odd number of bounds is not
// above it. The last piece has no end if it reaches to the end of all keys.
type pieces [][]byte

// contain reports whether all keys of a request are in the pieces. As they do not touch, one piece must have
// all. A range that is empty counts as its first key.
func (p pieces) contain(key, end []byte) bool {
	low, high := 0, len(p)
	for low < high {
		if middle := int(uint(low+high) >> 1); bytes.Compare(p[middle], key) <= 0 {
			low = middle + 1
		} else {
			high = middle
		}
	}
	switch {
	case low%2 == 0:
		return false
	case low == len(p):
		return true
	default:
		return !openEnded(end) && bytes.Compare(end, p[low]) <= 0
	}
}

// access is what a set of roles may do.
type access struct {
	roles       []string
	read, write pieces
}

// check returns etcd's error if something that a request needs is missing.
func (a *access) check(needs []Need) error {
	for i := range needs {
		p := a.read
		if needs[i].Write {
			p = a.write
		}
		if !p.contain(needs[i].Key, needs[i].End) {
			return rpctypes.ErrGRPCPermissionDenied
		}
	}
	return nil
}

// compile makes the pieces for roles.
func compile(names []string, roles map[string]*pontoonpb.AuthRole) *access {
	var read, write []*pontoonpb.AuthPermission
	for _, name := range names {
		for _, p := range roles[name].GetPermissions() {
			if kinds(p)&mayRead != 0 {
				read = append(read, p)
			}
			if kinds(p)&mayWrite != 0 {
				write = append(write, p)
			}
		}
	}
	return &access{roles: names, read: join(read), write: join(write)}
}

// join makes pieces of permissions that may touch or overlap.
func join(permissions []*pontoonpb.AuthPermission) pieces {
	slices.SortFunc(permissions, func(a, b *pontoonpb.AuthPermission) int {
		return bytes.Compare(a.GetKey(), b.GetKey())
	})
	var p pieces
	for _, x := range permissions {
		key, end := x.GetKey(), x.GetRangeEnd()
		if !validSpan(key, end) { // an early etcd has granted it; it allows nothing
			continue
		}
		if len(end) == 0 {
			end = append(key[:len(key):len(key)], 0) // the key alone
		}
		last := len(p) - 1
		touches := last >= 0 && bytes.Compare(key, p[last]) <= 0
		switch {
		case openEnded(end) && touches:
			return p[:last]
		case openEnded(end):
			return append(p, key)
		case !touches:
			p = append(p, key, end)
		case bytes.Compare(end, p[last]) > 0:
			p[last] = end
		}
	}
	return p
}

// weight is about what the pieces take in memory.
func (a *access) weight() (n int) {
	for _, p := range []pieces{a.read, a.write} {
		for _, bound := range p {
			n += 24 + len(bound)
		}
	}
	return n + 128
}
