package adoptcmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// namespaceOf returns the namespace of a user or, without one, the namespace that contains a prefix. It may be nil.
func namespaceOf(ctx context.Context, conn *cli.Conn, user, prefix string) (*pontoonpb.UserNamespace, error) {
	resp, err := pontoonpb.NewNamespacesClient(conn.GRPC).NamespaceList(ctx, &pontoonpb.NamespaceListRequest{User: user})
	if status.Code(err) == codes.Unimplemented {
		return nil, err // WithConn adds the remedy
	}
	if err != nil {
		return nil, fmt.Errorf("failed to look up the destination's user and namespace: %s", cli.Plain(err))
	}
	for _, n := range resp.GetNamespaces() {
		if user != "" || strings.HasPrefix(prefix, string(n.Prefix)) {
			return n, nil
		}
	}
	return nil, nil
}

// resolveTenants completes the spec of a new adoption, and returns the tenants that it touches on both sides.
func (o *options) resolveTenants(
	ctx context.Context, cmd *cobra.Command, conn *cli.Conn, a *adopt.Adopter, spec *adopt.Spec,
) (from, to []*pontoonpb.AuthTenant, err error) {
	if from, err = a.SourceTenants(ctx, spec); err != nil {
		return nil, nil, err
	}
	spec.SourceNamespace = string(lookup.Containing(from, spec.Prefix).GetPrefix())
	if err := o.resolveTarget(ctx, cmd, conn, spec); err != nil {
		return nil, nil, err
	}
	if to, err = lookup.All(ctx, conn.GRPC); err != nil {
		return nil, nil, err
	}
	cli.WarnOfTenantName(cmd.ErrOrStderr(), to, spec.As, "--tenant")
	from, to = spec.Touched(from, spec.Prefix), spec.Touched(to, spec.As)
	if o.force {
		return from, to, nil
	}
	err = cmp.Or(lookup.CheckPrefix(from, spec.Prefix), lookup.CheckPrefix(to, spec.As))
	if err == nil && o.tenant != "" && len(from) > 1 {
		err = fmt.Errorf("tenant %s would get the keys of %d tenants of the source: select one with --prefix, or pass --force", o.tenant, len(from))
	}
	return from, to, err
}

// resolveTarget makes the target absolute, and assigns it to its namespace, whose users would otherwise not see the leases.
func (o *options) resolveTarget(ctx context.Context, cmd *cobra.Command, conn *cli.Conn, spec *adopt.Spec) error {
	if o.tenant != "" {
		switch t, err := lookup.One(ctx, conn.GRPC, o.tenant); {
		case err != nil:
			return fmt.Errorf("failed to look up the destination's tenant: %s", cli.Plain(err))
		case spec.User == "" && slices.Contains(t.Users, o.tenant):
			spec.User = o.tenant
		case spec.User == "" && len(t.Users) > 0:
			spec.User = t.Users[0]
		case !slices.Contains(t.Users, spec.User):
			return fmt.Errorf("the leases need an owner among the users of tenant %s: check --for-user, or add one with pontoon tenant namespace set", t.Label)
		}
	}
	n, err := namespaceOf(ctx, conn, spec.User, spec.As)
	if n != nil {
		if spec.Namespace = string(n.Prefix); spec.User != "" {
			if !cmd.Flags().Changed("as") { // clients keep the keys that they see in the source
				spec.As = strings.TrimPrefix(spec.Prefix, spec.SourceNamespace)
			}
			spec.As = spec.Namespace + spec.As
		}
		spec.User = n.User
	}
	return err
}

// warnAboutNamespace prints why the tenant could not use the copy. That must not hold up a failover.
func warnAboutNamespace(ctx context.Context, w io.Writer, conn *cli.Conn, spec *adopt.Spec) {
	switch n, err := namespaceOf(ctx, conn, spec.User, spec.As); {
	case err != nil:
		fmt.Fprintf(w, "Warning: %v.\n", err)
	case string(n.GetPrefix()) != spec.Namespace:
		fmt.Fprintf(w, "Warning: the namespace has changed from %q to %q, so its users will not see the adopted leases. Change it back, or start over.\n",
			spec.Namespace, n.GetPrefix())
	case n != nil && !n.Permitted:
		fmt.Fprintf(w, "Warning: the roles of %s do not permit all of %q. Grant that with etcdctl role grant-permission.\n", n.User, n.Prefix)
	}
}

func printTenants(w io.Writer, title string, tenants []*pontoonpb.AuthTenant) {
	if len(tenants) > 0 {
		fmt.Fprintf(w, "%s: %s.\n", title, strings.Join(lookup.Labels(tenants), ", "))
	}
}

// previewTenants names the tenants that a cut affects.
func previewTenants(ctx context.Context, w io.Writer, a *adopt.Adopter, rec *adopt.Record, how adopt.CutOptions) error {
	if how.StopSource && rec.From.Snapshot == "" {
		from, err := a.SourceTenants(ctx, &rec.Spec)
		if err != nil {
			return err
		}
		printTenants(w, "Tenants whose writes the source will reject", rec.Touched(from, rec.Prefix))
	}
	h, err := a.Hiding(ctx, rec)
	if err != nil {
		return err
	}
	return previewHistory(ctx, w, a, h, rec.BaseAtCut())
}

// previewHistory says whose history the cut removes.
func previewHistory(ctx context.Context, w io.Writer, a *adopt.Adopter, h adopt.Hiding, base int64) error {
	if !h.Compacts {
		for _, t := range h.Tenants {
			fmt.Fprintf(w, "The cut hides the history of tenant %s before revision %d.\n", tenancy.Label(t), max(t.Start, base))
		}
		return nil
	}
	fmt.Fprintf(w, "The cut compacts this cluster to revision %d.\n", base)
	all, err := lookup.All(ctx, a.Destination)
	printTenants(w, "Tenants that lose their earlier history", all)
	return err
}
