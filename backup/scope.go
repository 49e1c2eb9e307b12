package backup

import (
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/backup/etcdfile"
	"github.com/pontoon-kv/pontoon/backup/internal/tenant"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Scope limits a snapshot to one tenant's keys and leases. Such a file can be handed to the tenant: it has no users, roles,
// members or lease owners. The zero value is the whole cluster.
type Scope struct {
	Prefix string
	// Namespace removes the prefix from the keys.
	Namespace bool
}

func (s Scope) whole() bool { return s.Prefix == "" }

// Span returns the keys in the scope.
func (s Scope) Span() ids.Span {
	span := ids.UserPrefixSpan([]byte(s.Prefix))
	if s.Namespace && !s.whole() {
		span.Start = ids.Next(span.Start) // the prefix itself would become the empty key, which etcd does not allow
	}
	return span
}

// overlapping counts the namespaces that share keys with the scope. A mistyped namespace, such as one without its last
// slash, is an error: the file would have wrong keys, and perhaps those of other tenants.
func (s Scope) overlapping(namespaces []string) (n int64, err error) {
	for _, namespace := range namespaces {
		if !strings.HasPrefix(namespace, s.Prefix) && !strings.HasPrefix(s.Prefix, namespace) {
			continue
		}
		if s.Namespace && namespace != s.Prefix {
			return 0, status.Errorf(codes.InvalidArgument,
				"pontoon: invalid namespace %q: it overlaps the tenant at %q; use --tenant, and see `pontoon tenant list`", s.Prefix, namespace)
		}
		n++
	}
	if n > 1 && !s.whole() {
		return 0, status.Errorf(codes.InvalidArgument,
			"pontoon: invalid prefix %q: it spans %d tenants; export one at a time with --tenant, and see `pontoon tenant list`", s.Prefix, n)
	}
	return n, nil
}

// hidePredecessors raises the floor of an export to its tenant's start. auth must be read after the cut's revision is chosen:
// a tenant that is in it, and has started by that revision, is then the owner of the keys.
func (c *cut) hidePredecessors(auth *etcdfile.Auth, o *Options) error {
	if o.Tenant != nil && !slices.ContainsFunc(auth.Tenants, func(t *pontoonpb.AuthTenant) bool { return tenancy.Same(t, o.Tenant) && !t.Deleting }) {
		return tenancy.ErrGone
	}
	for _, t := range auth.Tenants {
		if tenancy.Overlap(t.Prefix, []byte(o.Scope.Prefix)) {
			c.floor = max(c.floor, ids.Revision(t.Start))
		}
	}
	if c.floor > c.at {
		return tenancy.ErrStaleStart
	}
	return nil
}

// leases returns the leases that have keys in the scope, or that belong to a namespace within it.
func (s Scope) leases(all []etcdfile.Lease, attached tenant.Leases) (out []etcdfile.Lease) {
	for _, l := range all {
		if _, ok := attached[l.ID]; ok || strings.HasPrefix(l.Owner.Namespace, s.Prefix) {
			out = append(out, etcdfile.Lease{ID: l.ID, TTL: l.TTL})
		}
	}
	return out
}
