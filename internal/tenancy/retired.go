package tenancy

import (
	"crypto/sha256"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// NameHash returns the form in which a retired name is stored. It has a fixed size, and 0.8.0 has remembered no more than this.
func NameHash(name string) []byte {
	sum := sha256.Sum256([]byte(name))
	return sum[:8:8]
}

// RetireName returns the record that reserves a user name for the customer of a prefix.
func RetireName(name string, prefix []byte) *pontoonpb.AuthRetired {
	return &pontoonpb.AuthRetired{NameHash: NameHash(name), Prefix: prefix}
}

// RetirePrefix returns the record that reserves a tenant's prefix for its customer.
func RetirePrefix(t *pontoonpb.AuthTenant) *pontoonpb.AuthRetired {
	return &pontoonpb.AuthRetired{Prefix: t.Prefix, TenantName: t.Name}
}

// RetiredKey identifies the name or prefix that a record reserves. The keys of prefixes sort as the prefixes do.
func RetiredKey(r *pontoonpb.AuthRetired) string {
	if len(r.NameHash) > 0 {
		return "n" + string(r.NameHash)
	}
	return "p" + string(r.Prefix)
}

// StillExists rejects an attempt to free the name or prefix of a tenant.
func StillExists(t *pontoonpb.AuthTenant) error {
	return status.Errorf(codes.FailedPrecondition,
		"pontoon: tenant %[1]s still exists, with any keys and leases that it has: first run `pontoon tenant delete %[1]s`", Label(t))
}
