package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/tasks"
	"github.com/pontoon-kv/pontoon/internal/tenancy/leaseowner"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// revokesAtOnce leaves room for the requests of other tenants.
const revokesAtOnce = 32

func newLeasesCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "leases",
		Short: "Count and revoke the leases of tenants",
		Long: `Count and revoke leases by their owners. A lease belongs to the user that granted it, and to that user's
namespace. For a single lease, use etcdctl lease.`,
	}, newLeasesListCommand(), newLeasesRevokeCommand())
}

// eachLease calls f with each lease that a filter selects.
func eachLease(ctx context.Context, a *cli.Conn, filter leaseowner.Filter, f func(*pontoonpb.OwnedLease)) error {
	req := &pontoonpb.ListOwnedRequest{Filter: filter}
	for {
		resp, err := pontoonpb.NewLeaseOwnersClient(a.GRPC).ListOwned(ctx, req)
		if err != nil || len(resp.Leases) == 0 {
			return err
		}
		for _, l := range resp.Leases {
			f(l)
		}
		req.After = resp.Leases[len(resp.Leases)-1].Id
	}
}

func newLeasesListCommand() *cobra.Command {
	return cli.NewView(&cobra.Command{
		Use:     "list",
		Short:   "Count the leases of each owner",
		Example: "  pontoon tenant leases list",
	}, showLeases)
}

// leaseTable is the output of tenant leases list.
type leaseTable struct {
	Owners []leaseOwnerView `json:"owners"`
}

type leaseOwnerView struct {
	User      string `json:"user,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	Leases    int    `json:"leases"`
}

func showLeases(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
	counts := map[leaseowner.Owner]int{}
	err := eachLease(ctx, a, nil, func(l *pontoonpb.OwnedLease) { counts[leaseowner.FromProto(l.Owner)]++ })
	if err != nil {
		return nil, err
	}
	out := &leaseTable{Owners: []leaseOwnerView{}}
	for o, n := range counts {
		out.Owners = append(out.Owners, leaseOwnerView{o.User, escapedPrefix([]byte(o.Namespace)), n})
	}
	slices.SortFunc(out.Owners, func(a, b leaseOwnerView) int {
		return cmp.Or(b.Leases-a.Leases, cmp.Compare(a.User, b.User), cmp.Compare(a.Namespace, b.Namespace))
	})
	return out, nil
}

func (l *leaseTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"USER", "NAMESPACE", "LEASES"})
	for _, o := range l.Owners {
		t.Row(cli.OrNone(o.User), cli.OrNone(o.Namespace), strconv.Itoa(o.Leases))
	}
	return t.End()
}

func newLeasesRevokeCommand() *cobra.Command {
	var (
		o               cli.ChangeOptions
		tenant          cli.TenantFlag
		user, namespace string
	)
	cmd := &cobra.Command{
		Use:   "revoke",
		Short: "Revoke all leases of a tenant or user",
		Long: `Revoke all leases of a tenant, a user or a namespace, and delete their keys. It also works after the user was
deleted. Stop the tenant's clients first, or they may grant new leases.`,
		Example: "  pontoon tenant leases revoke --tenant blue\n  pontoon tenant leases revoke --for-user alice",
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := tenant.Check(user != "" || namespace != ""); err != nil {
				return err
			}
			key, err := cli.ParseKey(namespace)
			if err == nil && tenant.Name == "" && (user == "") == (len(key) == 0) {
				err = errors.New("specify either --tenant, --for-user or --namespace")
			}
			if err != nil {
				return &cli.UsageError{Err: err}
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				prefix := string(key)
				if err := tenant.Resolve(ctx, a, &prefix); err != nil {
					return err
				}
				filter, whose := leaseowner.InNamespace(prefix), fmt.Sprintf("namespace %q", prefix)
				if user != "" {
					filter, whose = &pontoonpb.LeaseFilter{User: user}, fmt.Sprintf("user %q", user)
				} else if tenant.Name != "" {
					whose = "tenant " + tenant.Name
				}
				return revokeLeases(ctx, cmd, &o, a, filter, whose)
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	tenant.Register(cmd, "revoke the leases of this tenant")
	cmd.Flags().StringVar(&user, "for-user", "", "revoke the leases that this user has granted")
	cmd.Flags().StringVar(&namespace, "namespace", "", "revoke the leases of the namespace with this prefix")
	return cmd
}

func revokeLeases(ctx context.Context, cmd *cobra.Command, o *cli.ChangeOptions, a *cli.Conn, filter leaseowner.Filter, whose string) error {
	var all []int64
	err := eachLease(ctx, a, filter, func(l *pontoonpb.OwnedLease) { all = append(all, l.Id) })
	if err != nil {
		return err
	}
	out := cmd.OutOrStdout()
	o.Result.Set("leases", len(all))
	if len(all) == 0 {
		fmt.Fprintf(out, "Nothing to revoke: %s has no leases; see pontoon tenant leases list.\n", whose)
		return nil
	}
	fmt.Fprintf(out, "%s of %s will be revoked, and the attached keys deleted.\n", humanize.GroupedCount(len(all), "lease"), whose)
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	work := tasks.New(0)
	defer work.Close()
	var revoked atomic.Int64
	work.Each(len(all), revokesAtOnce, func(i int) {
		_, err := pontoonpb.NewLeaseOwnersClient(a.GRPC).RevokeOwned(ctx, &pontoonpb.RevokeOwnedRequest{Id: all[i], Filter: filter})
		if err == nil {
			revoked.Add(1)
		} else if !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			fail(err)
		}
	})
	o.Result.Set("revoked", revoked.Load())
	done := humanize.GroupedCount(int(revoked.Load()), "lease")
	if err := context.Cause(ctx); err != nil {
		return fmt.Errorf("failed after revoking %s: %w; run the command again", done, err)
	}
	fmt.Fprintf(out, "Revoked %s.\n", done)
	return nil
}
