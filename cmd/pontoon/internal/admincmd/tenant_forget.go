package admincmd

import (
	"context"
	"fmt"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newTenantForgetCommand() *cobra.Command {
	var o cli.ChangeOptions
	cmd := &cobra.Command{
		Use:   "forget (NAME | PREFIX)",
		Short: "Free a retired name or prefix for other customers",
		Long: `Free the name of a deleted tenant or user, or a deleted tenant's prefix. A tenant's name includes its prefix, but
not the names of its other users. The prefix's placement rules are deleted.

By running this, you state that nothing refers to it any more: no valid certificate or token has the name, and no
backup, role or key has the prefix. Otherwise, the next customer's data is mixed with the last one's. If the same
customer returns, use pontoon tenant create --same-customer instead.`,
		Example: "  pontoon tenant forget blue",
		Args:    cli.OneArg("a name or a prefix"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				return forgetTenant(ctx, cmd, &o, pontoonpb.NewTenantsClient(a.GRPC), args[0])
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	return cmd
}

func forgetTenant(ctx context.Context, cmd *cobra.Command, o *cli.ChangeOptions, api pontoonpb.TenantsClient, name string) error {
	out := cmd.OutOrStdout()
	freed, err := api.TenantForget(ctx, &pontoonpb.TenantForgetRequest{Tenant: name, Preview: true})
	if err != nil {
		return err
	}
	if freed.Name == "" && len(freed.Prefix) == 0 {
		return fmt.Errorf("%q is not a retired name or prefix: see pontoon tenant list --retired", name)
	}
	o.Result.Set("name", freed.Name)
	o.Result.Set("prefix", escapedPrefix(freed.Prefix))
	if freed.Name != "" {
		fmt.Fprintf(out, "The name %s will be free. Any certificate or token that still has it will open its next user.\n", freed.Name)
	}
	if len(freed.Prefix) > 0 {
		fmt.Fprintf(out, "The prefix %s will be free. Any backup that still has its keys can be mistaken for the next tenant's.\n",
			escapedPrefix(freed.Prefix))
	}
	quotas, rules, _ := describeSettings(freed.Settings)
	printDeleted(out, "Quotas", quotas)
	printDeleted(out, "Placement rules", rules)
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	if _, err := api.TenantForget(ctx, &pontoonpb.TenantForgetRequest{Tenant: name}); err != nil {
		return err
	}
	fmt.Fprintf(out, "Forgot %s.\n", name)
	return nil
}
