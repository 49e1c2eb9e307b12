// Package tenancy has what all layers need to know about tenants. Package auth stores their records.
//
// A tenant's floor only hides history from its members. It is the greatest of the cluster's floor, the tenant's start and
// its last compaction. Only the cluster's floor removes history, so replication and garbage collection ignore tenants.
package tenancy

import (
	"bytes"
	"regexp"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var (
	// ErrGone rejects a step for a tenant that no longer exists, even if another has its name or prefix.
	ErrGone = status.Error(codes.NotFound, "pontoon: the tenant has been deleted: see `pontoon tenant list`")
	// ErrStaleStart rejects a command that needs a newer pontoonpb.TenantStart. It had no effect.
	ErrStaleStart = status.Error(codes.Aborted, "pontoon: tenants have changed concurrently: try again")
)

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// ValidName reports whether name is valid for a tenant. Such a name fits a certificate's common name, and needs no quoting
// in a shell or in NAME:PASSWORD.
func ValidName(name string) bool { return validName.MatchString(name) }

// Label returns a tenant's name, or else its prefix, which is quoted unless it is printable.
func Label(t *pontoonpb.AuthTenant) string {
	if t.GetName() != "" {
		return t.GetName()
	}
	prefix := string(t.GetPrefix())
	if quoted := strconv.Quote(prefix); quoted != `"`+prefix+`"` {
		return quoted
	}
	return prefix
}

// Find returns the tenant that an operator means, or nil. It tries names, then prefixes, then members of unnamed tenants.
func Find(tenants []*pontoonpb.AuthTenant, text string) *pontoonpb.AuthTenant {
	for _, match := range []func(*pontoonpb.AuthTenant) bool{
		func(t *pontoonpb.AuthTenant) bool { return t.Name != "" && t.Name == text },
		func(t *pontoonpb.AuthTenant) bool { return string(t.Prefix) == text || Label(t) == text },
		func(t *pontoonpb.AuthTenant) bool { return t.Name == "" && slices.Contains(t.Members, text) },
	} {
		if i := slices.IndexFunc(tenants, match); i >= 0 {
			return tenants[i]
		}
	}
	return nil
}

// Same reports whether two records are of the same tenant, rather than of a tenant and its successor.
func Same(a, b *pontoonpb.AuthTenant) bool {
	return bytes.Equal(a.GetPrefix(), b.GetPrefix()) && a.GetCreated() == b.GetCreated()
}

// Names returns the user names that end with t, which is one of all. They are its members, and its own name even after
// namespace remove, unless that belongs to another tenant or to namesake, the user that has it now.
func Names(t *pontoonpb.AuthTenant, all []*pontoonpb.AuthTenant, namesake *pontoonpb.AuthUser) []string {
	hasName := func(other *pontoonpb.AuthTenant) bool { return slices.Contains(other.Members, t.Name) }
	if t.Name == "" || namesake != nil || slices.ContainsFunc(all, hasName) {
		return t.Members
	}
	return append(slices.Clip(t.Members), t.Name)
}

// Overlap reports whether some key has both prefixes.
func Overlap(a, b []byte) bool { return bytes.HasPrefix(a, b) || bytes.HasPrefix(b, a) }

// End returns etcd's range end for all keys with a prefix.
func End(prefix []byte) []byte {
	if end := keynames.EndOf(prefix); end != nil {
		return end
	}
	return []byte{0}
}
