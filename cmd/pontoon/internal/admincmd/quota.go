package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"unicode/utf8"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func newQuotaCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "quota",
		Short: "Manage quotas and rate limits",
		Long: `Manage storage quotas and rate limits for key prefixes and users. A prefix that has reached its quota
accepts no new keys. Other prefixes are not affected. For a tenant, use pontoon tenant set.`,
	}, newQuotaListCommand(), newQuotaSetCommand(), newQuotaRemoveCommand())
}

// quotaOf returns the quota that a command names, without limits.
func quotaOf(cmd *cobra.Command, args []string, user string) (quota.Quota, error) {
	switch {
	case len(args) > 1:
		return quota.Quota{}, cli.Usagef("expected one prefix, but got %q", args)
	case len(args) == 1 && user != "", len(args) == 0 && user == "":
		return quota.Quota{}, cli.Usagef("specify a key prefix such as /app/, a user with --for-user, or a tenant with --tenant")
	case user != "":
		return quota.Quota{User: user}, nil
	case args[0] == "":
		return quota.Quota{}, cli.Usagef("the prefix must not be empty; use --quota-backend-bytes to limit the whole keyspace")
	}
	return quota.Quota{Prefix: cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), args[0])}, nil
}

// quotaChange is the output of quota set and quota remove.
type quotaChange struct {
	Prefix  string       `json:"prefix,omitempty"`
	User    string       `json:"user,omitempty"`
	Limits  quota.Limits `json:"limits"`  // after the change
	Applied bool         `json:"applied"` // false after a dry run, and if there was nothing to change
	DryRun  bool         `json:"dryRun"`

	warnings []string
}

func (c *quotaChange) Warnings() []string { return c.warnings }

func (c *quotaChange) Print(w io.Writer, _ bool) error {
	q := &quota.Quota{Prefix: c.Prefix, User: c.User}
	switch limits := cli.LimitsText(&c.Limits); {
	case limits == "" && c.DryRun:
		fmt.Fprintf(w, "The quota for %s will be removed.\n%s\n", q, cli.DryRunNotice)
	case limits == "":
		fmt.Fprintf(w, "Removed the quota for %s.\n", q)
	case c.DryRun:
		fmt.Fprintf(w, "%s will be limited to %s.\n%s\n", q, limits, cli.DryRunNotice)
	default:
		fmt.Fprintf(w, "%s is limited to %s.\n", q, limits)
	}
	return nil
}

// changeQuota completes a request with the quota that a command names, and makes the call.
func changeQuota(ctx context.Context, a *cli.Conn, q quota.Quota, args []string, req *pontoonpb.QuotaSetRequest) (*quotaChange, error) {
	if len(args) > 0 && args[0] != q.Prefix { // earlier releases stored the argument without decoding it
		stored, err := a.SettingValues(ctx)
		if err != nil {
			return nil, err
		}
		if literal := (quota.Quota{Prefix: args[0]}); len(stored[q.Setting()]) == 0 && len(stored[literal.Setting()]) > 0 {
			q = literal
		}
	}
	if !utf8.ValidString(q.Prefix + q.User) { // a request cannot carry it
		return nil, &cli.UsageError{Err: q.Check()}
	}
	req.Prefix, req.User = q.Prefix, q.User
	resp, err := cli.Typed(ctx, a.QuotaSet, req)
	if err != nil {
		return nil, err
	}
	return &quotaChange{
		Prefix: q.Prefix, User: q.User, Limits: quotasOf(resp)[0].Limits,
		Applied: resp.Effects.GetChanged() && !req.Preview, DryRun: req.Preview, warnings: resp.Effects.GetWarnings(),
	}, nil
}

func quotasOf(resp *pontoonpb.QuotaSetResponse) (quotas []quota.Quota) {
	for _, m := range resp.Quotas {
		q := quota.Quota{Prefix: m.Prefix, User: m.User}
		for name, limit := range q.ByName() {
			*limit = m.Limits[name]
		}
		quotas = append(quotas, q)
	}
	return quotas
}

func newQuotaSetCommand() *cobra.Command {
	var (
		o      cli.ViewOptions
		user   string
		tenant cli.TenantFlag
		limits limitFlags
		dryRun bool
	)
	cmd := &cobra.Command{
		Use:   "set [PREFIX]",
		Short: "Set the limits of a prefix or user",
		Long: `Set the limits of a key prefix or a user. Limits that you do not specify are unchanged. A value of 0
removes a limit.`,
		Example: `  pontoon quota set /app/ --bytes 10GiB --keys 1000000 --writes 500
  pontoon quota set --for-user alice --writes 100 --reads 1000 --connections 200
  pontoon quota set --for-user alice --leases 1000`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cmp.Or(tenant.Check(len(args) > 0 || user != ""), limits.parse()); err != nil {
				return err
			}
			if tenant.Name != "" {
				return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
					return limits.limitTenant(ctx, a, tenant.Name, dryRun)
				})
			}
			q, err := quotaOf(cmd, args, user)
			if err != nil {
				return err
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				warned := a.WarnOfTenantName(ctx, cmd.ErrOrStderr(), q.Prefix, "pontoon tenant set")
				warnOfUnknownUser(ctx, cmd.ErrOrStderr(), a, user)
				result, err := changeQuota(ctx, a, q, args, &pontoonpb.QuotaSetRequest{Limits: limits.changed(), Preview: dryRun})
				if err == nil && warned && !dryRun {
					fmt.Fprintf(cmd.ErrOrStderr(), "To remove this quota again, run pontoon quota remove %s\n", args[0])
				}
				return result, err
			})
		},
	}
	o.RegisterConnection(cmd.Flags())
	o.RegisterOutput(cmd)
	cli.RegisterUnprompted(cmd, &dryRun)
	fs := cmd.Flags()
	fs.StringVar(&user, "for-user", "", "limit this user instead of a prefix; not with --bytes or --keys")
	tenant.Register(cmd, "limit this tenant instead of a prefix, as pontoon tenant set does")
	limits.register(fs)
	return cmd
}

// warnOfUnknownUser catches a typo. That is no error, because a quota may precede its user, and also limits a certificate
// whose user was deleted.
func warnOfUnknownUser(ctx context.Context, w io.Writer, a *cli.Conn, user string) {
	if user == "" {
		return
	}
	_, err := pb.NewAuthClient(a.GRPC).UserGet(ctx, &pb.AuthUserGetRequest{Name: user})
	if errors.Is(err, rpctypes.ErrGRPCUserNotFound) {
		fmt.Fprintf(w, "warning: user %q does not exist; see etcdctl user list\n", user)
	}
}

func newQuotaRemoveCommand() *cobra.Command {
	var (
		o      cli.ViewOptions
		user   string
		tenant cli.TenantFlag
		dryRun bool
	)
	cmd := &cobra.Command{
		Use:     "remove [PREFIX]",
		Short:   "Remove all limits from a prefix or user",
		Example: "  pontoon quota remove /app/\n  pontoon quota remove --for-user alice",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := tenant.Check(len(args) > 0 || user != ""); err != nil {
				return err
			}
			if tenant.Name != "" {
				return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
					return changeTenantQuotas(ctx, a, &pontoonpb.QuotaSetRequest{Tenant: tenant.Name, Remove: true, Preview: dryRun})
				})
			}
			q, err := quotaOf(cmd, args, user)
			if err != nil {
				return err
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				a.WarnOfTenantName(ctx, cmd.ErrOrStderr(), q.Prefix, "--tenant")
				return changeQuota(ctx, a, q, args, &pontoonpb.QuotaSetRequest{Remove: true, Preview: dryRun})
			})
		},
	}
	o.RegisterConnection(cmd.Flags())
	o.RegisterOutput(cmd)
	cli.RegisterUnprompted(cmd, &dryRun)
	cmd.Flags().StringVar(&user, "for-user", "", "remove this user's limits instead of a prefix's")
	tenant.Register(cmd, "remove the limits of this tenant's prefix and users")
	return cmd
}

func newQuotaListCommand() *cobra.Command {
	return cli.NewView(&cobra.Command{
		Use:     "list",
		Short:   "List quotas and their usage",
		Example: "  pontoon quota list --watch",
	}, showQuotas)
}

// quotaTable is the output of quota list.
type quotaTable struct {
	Quotas []quotaView `json:"quotas"`
}

type quotaView struct {
	ID     string       `json:"id,omitempty"` // the label of its metric
	Prefix string       `json:"prefix,omitempty"`
	User   string       `json:"user,omitempty"`
	Limits quota.Limits `json:"limits"`
	Used   quota.Limits `json:"used"`
	State  string       `json:"state"`
	name   string
}

// quotaStates are the texts for the levels of package quota.
var quotaStates = map[quota.Level]string{
	quota.HasSpace: "ok", quota.NoNewKeys: "full: no new keys", quota.NoChanges: "full: only deletes",
}

func showQuotas(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{Quotas: true})
	if err != nil {
		return nil, err
	}
	out := &quotaTable{Quotas: []quotaView{}}
	for _, s := range p.GetQuotas() {
		q, ok, err := quota.Parse(s.GetQuota(), s.GetLimits())
		if !ok || err != nil {
			continue // a quota of a newer release, which this one cannot read
		}
		v := quotaView{
			ID: s.GetId(), Prefix: q.Prefix, User: q.User, Limits: q.Limits, name: q.String(),
			Used: quota.Limits{
				Bytes: int64(s.GetBytes()), Keys: int64(s.GetKeys()), Writes: int64(s.GetWrites() + 0.5), Watchers: s.GetWatchers(),
				Reads: int64(s.GetReads() + 0.5), Connections: s.GetConnections(), Leases: s.GetLeases(),
			},
			State: quotaStates[quota.Level(s.GetFull())],
		}
		if q.Leases > 0 && s.GetLeases() >= q.Leases {
			v.State = "full: no new leases"
		}
		if s.GetCounting() {
			v.State += ", counting"
		}
		out.Quotas = append(out.Quotas, v)
	}
	return out, nil
}

func (l *quotaTable) Print(w io.Writer, wide bool) error {
	heads := []string{"QUOTA", "BYTES", "KEYS", "WRITES/S", "WATCHERS"}
	more := slices.ContainsFunc(l.Quotas, func(q quotaView) bool { return q.Limits.Reads > 0 || q.Limits.Connections > 0 })
	if more {
		heads = append(heads, "READS/S", "CONNECTIONS")
	}
	leases := slices.ContainsFunc(l.Quotas, func(q quotaView) bool { return q.Limits.Leases > 0 })
	if leases {
		heads = append(heads, "LEASES")
	}
	t := term.NewTable(w, wide, append(heads, "STATE", "ID"))
	size := func(n int64) string { return humanize.Bytes(uint64(n)) }
	number := func(n int64) string { return fmt.Sprint(n) }
	for _, q := range l.Quotas {
		of := func(used, limit int64, text func(int64) string) string {
			if limit == 0 {
				return "-"
			}
			return text(used) + " of " + text(limit)
		}
		row := []any{
			q.name, of(q.Used.Bytes, q.Limits.Bytes, size), of(q.Used.Keys, q.Limits.Keys, number),
			of(q.Used.Writes, q.Limits.Writes, number), of(q.Used.Watchers, q.Limits.Watchers, number),
		}
		if more {
			row = append(row, of(q.Used.Reads, q.Limits.Reads, number), of(q.Used.Connections, q.Limits.Connections, number))
		}
		if leases {
			row = append(row, of(q.Used.Leases, q.Limits.Leases, number))
		}
		t.Row(append(row, q.State, cli.OrNone(q.ID))...)
	}
	return t.End()
}
