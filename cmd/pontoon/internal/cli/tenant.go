package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

// TenantFlag is --tenant, with which a command takes a tenant in place of a key prefix.
type TenantFlag struct {
	Name string

	cmd      *cobra.Command
	resolved bool
}

// Register adds the flag to a command.
func (f *TenantFlag) Register(cmd *cobra.Command, usage string) {
	f.cmd = cmd
	cmd.Flags().StringVar(&f.Name, "tenant", "", usage)
}

// Check validates the flag. other says that the command line also has a prefix or a user. An empty value is rejected,
// because an unset shell variable would otherwise select all keys.
func (f *TenantFlag) Check(other bool) error {
	switch {
	case !f.cmd.Flags().Changed("tenant"):
	case f.Name == "":
		return Usagef(`invalid --tenant "": expected a name from pontoon tenant list`)
	case other:
		return Usagef("--tenant cannot be combined with a key, a prefix or a user")
	}
	return nil
}

// OrPrefix is the cobra.PositionalArgs of a command that takes one prefix, or the flag.
func (f *TenantFlag) OrPrefix(cmd *cobra.Command, args []string) error {
	if err := f.Check(len(args) > 0); err != nil || f.Name != "" {
		return err
	}
	return OneArg("a key prefix")(cmd, args)
}

// Resolve sets prefix to that of the tenant. Without the flag, it warns if prefix is a tenant's name. Only the first call
// has an effect, so --watch may repeat it.
func (f *TenantFlag) Resolve(ctx context.Context, a *Conn, prefix *string) error {
	if f.resolved {
		return nil
	}
	if f.Name == "" {
		f.resolved = true
		a.WarnOfTenantName(ctx, f.cmd.ErrOrStderr(), *prefix, "--tenant")
		return nil
	}
	s, err := lookup.One(ctx, a.GRPC, f.Name)
	if err == nil {
		*prefix, f.resolved = string(s.Tenant.Prefix), true
	}
	return err
}

// WarnOfTenantName looks up the cluster's tenants, and warns if prefix was probably meant for one. It prints nothing if the
// lookup fails, as it does for all users but root.
func (a *Conn) WarnOfTenantName(ctx context.Context, w io.Writer, prefix, instead string) (warned bool) {
	if prefix == "" || strings.HasSuffix(prefix, "/") {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, WarningTimeout)
	defer cancel()
	tenants, _ := lookup.Records(ctx, a.GRPC)
	return WarnOfTenantName(w, tenants, prefix, instead)
}

// WarnOfTenantName warns if a prefix is the name of a tenant that has another prefix, or a tenant's prefix without its
// trailing slash. instead is the flag or the command that takes the name.
func WarnOfTenantName(w io.Writer, tenants []*pontoonpb.AuthTenant, prefix, instead string) (warned bool) {
	t, name := tenancy.Find(tenants, prefix), prefix
	withSlash := slices.IndexFunc(tenants, func(t *pontoonpb.AuthTenant) bool { return string(t.Prefix) == prefix+"/" })
	switch {
	case t != nil && tenancy.ValidName(prefix) && string(t.Prefix) != prefix:
	case withSlash >= 0 && prefix != "":
		t, name = tenants[withSlash], tenancy.Label(tenants[withSlash])
	default:
		return false
	}
	fmt.Fprintf(w, "warning: this applies to the keys that begin with %q, but tenant %s has the prefix %q; for the tenant, use %s %s\n",
		prefix, tenancy.Label(t), t.Prefix, instead, name)
	return true
}
