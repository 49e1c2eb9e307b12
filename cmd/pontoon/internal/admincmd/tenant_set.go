package admincmd

import (
	"context"
	"fmt"
	"io"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newTenantSetCommand() *cobra.Command {
	var (
		o      cli.ViewOptions
		flags  limitFlags
		dryRun bool
	)
	cmd := &cobra.Command{
		Use:   "set TENANT",
		Short: "Change a tenant's limits",
		Long: `Change a tenant's limits. Limits that you do not specify are unchanged, and a value of 0 removes a limit.
--connections and --leases apply to each of the tenant's current users, and the others to its prefix.
A change takes effect within a few seconds.`,
		Example: "  pontoon tenant set blue --bytes 16GiB --leases 20000\n  pontoon tenant set blue --writes 0",
		Args:    cli.OneArg("a tenant"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := flags.parse(); err != nil {
				return err
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				return flags.limitTenant(ctx, a, args[0], dryRun)
			})
		},
	}
	o.RegisterConnection(cmd.Flags())
	o.RegisterOutput(cmd)
	cli.RegisterUnprompted(cmd, &dryRun)
	flags.register(cmd.Flags())
	return cmd
}

// limitTenant applies the flags that are set to the quotas of a tenant's prefix and users.
func (f *limitFlags) limitTenant(ctx context.Context, a *cli.Conn, name string, dryRun bool) (*limitedTenant, error) {
	if len(f.changed()) == 0 {
		return nil, cli.Usagef("specify a limit, such as --bytes 16GiB; pontoon tenant show has the current ones")
	}
	result, err := changeTenantQuotas(ctx, a, &pontoonpb.QuotaSetRequest{Tenant: name, Limits: f.changed(), Preview: dryRun})
	if err == nil {
		result.warnings = append(result.warnings, f.belowUsage(ctx, a, name, result.Limits)...)
	}
	return result, err
}

// belowUsage returns a warning for each limit that the flags set below what a tenant uses. limits are those of the
// whole tenant, after the change.
func (f *limitFlags) belowUsage(ctx context.Context, a *cli.Conn, name string, limits quota.Limits) (warnings []string) {
	if f.Bytes <= 0 && f.Keys <= 0 && f.Leases <= 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cli.WarningTimeout)
	defer cancel()
	resp, err := pontoonpb.NewTenantsClient(a.GRPC).TenantList(ctx, &pontoonpb.TenantListRequest{Tenant: name, Usage: true})
	if err != nil || len(resp.Tenants) != 1 {
		return nil
	}
	used := resp.Tenants[0]
	warn := func(amount, rejected string) {
		warnings = append(warnings, fmt.Sprintf("tenant %s already has %s; with this limit, it cannot add %s", used.Label, amount, rejected))
	}
	if f.Bytes > 0 && used.Bytes > limits.Bytes {
		warn(humanize.Bytes(uint64(used.Bytes)), "keys")
	}
	if f.Keys > 0 && used.Keys > limits.Keys {
		warn(humanize.GroupedCount(int(used.Keys), "key"), "keys")
	}
	if f.Leases > 0 && used.Leases > limits.Leases {
		warn(humanize.GroupedCount(int(used.Leases), "lease"), "leases")
	}
	return warnings
}

func changeTenantQuotas(ctx context.Context, a *cli.Conn, req *pontoonpb.QuotaSetRequest) (*limitedTenant, error) {
	if req.Tenant == "" {
		return nil, cli.Usagef("expected a tenant; see pontoon tenant list")
	}
	resp, err := cli.Typed(ctx, a.QuotaSet, req)
	if err != nil {
		return nil, err
	}
	result := newLimitedTenant(resp.Tenant, quotasOf(resp))
	result.DryRun = req.Preview
	result.Changed = resp.Effects.GetChanged()
	result.warnings = resp.Effects.GetWarnings()
	return result, nil
}

// limitedTenant is the output of tenant set.
type limitedTenant struct {
	Name    string                  `json:"name"`
	Prefix  string                  `json:"prefix"`
	Limits  quota.Limits            `json:"limits"` // as in tenant show
	Users   map[string]quota.Limits `json:"users"`
	Changed bool                    `json:"changed"`
	DryRun  bool                    `json:"dryRun"`

	warnings []string
}

func (t *limitedTenant) Warnings() []string { return t.warnings }

// newLimitedTenant takes the quota of the tenant's prefix, followed by those of its users.
func newLimitedTenant(s *pontoonpb.TenantStatus, quotas []quota.Quota) *limitedTenant {
	t := &limitedTenant{
		Name: s.Label, Prefix: escapedPrefix(s.Tenant.Prefix), Limits: tenancy.Limits(quotas), Users: map[string]quota.Limits{},
	}
	for _, q := range quotas[1:] {
		t.Users[q.User] = q.Limits
	}
	return t
}

func (t *limitedTenant) Print(w io.Writer, _ bool) error {
	text := "has no limits"
	switch limits := cli.LimitsText(&t.Limits); {
	case limits != "" && t.DryRun:
		text = "will be limited to " + limits
	case limits != "":
		text = "is limited to " + limits
	case t.DryRun:
		text = "will have no limits"
	}
	fmt.Fprintf(w, "Tenant %s at %s %s.\n", t.Name, t.Prefix, text)
	if len(t.Users) > 1 && t.Limits.Connections+t.Limits.Leases > 0 {
		fmt.Fprintf(w, "Connections and leases are the sum of the limits of its %d users.\n", len(t.Users))
	}
	if t.DryRun {
		fmt.Fprintln(w, cli.DryRunNotice)
	}
	return nil
}
