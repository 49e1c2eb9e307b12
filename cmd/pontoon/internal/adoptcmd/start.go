package adoptcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/adopt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/tenancy/lookup"
	"github.com/pontoon-kv/pontoon/internal/tenancy/quota"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

const restartWarning = "After the cut, stop all clients of the source before you start any with the new endpoints. Otherwise\n" +
	"a lock or an election can have two holders."

func newStartCommand() *cobra.Command {
	var (
		o    options
		spec adopt.Spec
	)
	cmd := &cobra.Command{
		Use:   "start NAME",
		Short: "Copy a source and follow its changes until the cut",
		Long: `Copy a source into an empty prefix, compare the copy, and follow the source's changes. The source is only read.
The command runs until the adoption is cut, or until a snapshot is compared. To resume it, repeat it or give only the name.`,
		Example: `  pontoon adopt start blue --from old:2379 --prefix /registry/ --as /blue/
  pontoon adopt start red --from old:2379 --prefix /registry/ --tenant red
  pontoon adopt start green --from-snapshot green.db --as /green --dry-run`,
		Args: cli.OneArg("a name for the adoption"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if spec.Name = args[0]; !cmd.Flags().Changed("as") {
				spec.As = spec.Prefix
			}
			if cmd.Flags().Changed("tenant") && o.tenant == "" {
				return cli.Usagef(`invalid --tenant "": expected a tenant's name`)
			}
			if err := spec.Check(); err != nil {
				return &cli.UsageError{Err: err}
			}
			return o.run(cmd, func(ctx context.Context, conn *cli.Conn, a *adopt.Adopter) (*result, error) {
				return o.start(ctx, cmd, conn, a, spec)
			})
		},
	}
	o.registerCopy(cmd)
	fs := cmd.Flags()
	fs.StringVar(&spec.Prefix, "prefix", "", "adopt only the source's keys with this prefix")
	fs.StringVar(&spec.As, "as", "", "prefix that replaces --prefix in this cluster (default: the same)")
	fs.StringVar(&o.tenant, "tenant", "", "tenant that gets the keys and leases; --as is relative to its prefix")
	fs.BoolVar(&o.force, "force", false, "accept an ambiguous prefix, several tenants for --tenant, or leases that their tenants cannot renew")
	fs.StringVar(&spec.User, "for-user", "", "user who gets the leases; if it has a namespace, --as is relative to that")
	fs.BoolVar(&o.sources.flags.NewLeaseIDs, "new-lease-ids", false, "renumber the leases of a snapshot, to clone a tenant of this cluster")
	fs.StringArrayVar(&spec.Exclude, "exclude", nil, "skip the source's keys with this prefix (repeatable)")
	fs.BoolVar(&spec.AllowEncrypted, "allow-encrypted", false, "change the prefix even of values that Kubernetes has encrypted")
	return cmd
}

func (o *options) start(ctx context.Context, cmd *cobra.Command, conn *cli.Conn, a *adopt.Adopter, spec adopt.Spec) (*result, error) {
	spec.From = o.sources.flags
	rec, err := a.Get(ctx, spec.Name)
	spec.SourceNamespace = rec.SourceNamespace
	if err == nil && (spec.User != "" || o.tenant != "") { // a plain resume must also work during a rolling upgrade
		if err := o.resolveTarget(ctx, cmd, conn, &spec); err != nil {
			return nil, err
		}
	}
	described := slices.ContainsFunc([]string{"prefix", "as", "exclude"}, cmd.Flags().Changed)
	switch {
	case errors.Is(err, adopt.ErrNotFound) && spec.From.String() == "":
		return nil, cli.Usagef("a new adoption needs --from or --from-snapshot")
	case errors.Is(err, adopt.ErrNotFound):
		p, err := o.plan(ctx, cmd, conn, a, spec)
		if err != nil {
			return nil, err
		}
		if ok, err := o.change.Agreed(cmd); !ok {
			return &result{Plan: p}, err
		}
		if err := a.Create(ctx, p); err != nil {
			return nil, err
		}
	case err != nil:
		return nil, err
	case described && (rec.Prefix != spec.Prefix || rec.As != spec.As || !slices.Equal(rec.Exclude, spec.Exclude)),
		spec.AllowEncrypted && !rec.AllowEncrypted, spec.From.NewLeaseIDs && !rec.From.NewLeaseIDs,
		cmd.Flags().Changed("for-user") && spec.User != rec.User, o.tenant != "" && spec.Namespace != rec.Namespace,
		rec.Phase.IsCut() && spec.From.String() != "" && spec.From.String() != rec.From.String():
		return nil, fmt.Errorf("the adoption %s already exists with other options: choose another name, or abort or forget it", spec.Name)
	case o.recopy && rec.NeedsRecopy():
		o.previewRecopy(cmd.OutOrStdout(), &rec)
		if ok, err := o.change.Agreed(cmd); !ok {
			return &result{}, err
		}
		if err := a.Recopy(ctx, spec.Name); err != nil {
			return nil, err
		}
	case o.change.DryRun:
		return describe(ctx, a, spec.Name)
	case rec.Phase == adopt.Done:
		a.Notice(spec.Name + ": nothing to copy: the adoption was already cut")
	}
	if err := a.Follow(ctx, spec.Name); err != nil {
		return nil, err
	}
	return describe(ctx, a, spec.Name)
}

func (o *options) previewRecopy(w io.Writer, rec *adopt.Record) {
	if !rec.RecopyOverwrites() {
		fmt.Fprintf(w, "%q will be compared with %v, and written again in its order.\n", rec.As, o.sources.effective(rec.From))
		return
	}
	fmt.Fprintf(w, "%q will be overwritten with the present keys of %v. Writes that only the copy has will be lost.\n",
		rec.As, o.sources.effective(rec.From))
}

// losesLeaseOwners reports whether leases of tenants would be adopted without their owners.
func losesLeaseOwners(p *adopt.Plan, sourceTenants int) bool {
	return p.Namespace == "" && p.Leases > 0 && (len(p.Hiding.Tenants) > 0 || sourceTenants > 1)
}

// plan checks a new adoption, and prints its preview.
func (o *options) plan(ctx context.Context, cmd *cobra.Command, conn *cli.Conn, a *adopt.Adopter, spec adopt.Spec) (*adopt.Plan, error) {
	cluster, err := conn.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return nil, fmt.Errorf("destination: %s", cli.Plain(err))
	}
	if len(cluster.Unfinished) > 0 || cluster.UnfinishedWhy != "" {
		return nil, errors.New("the destination is not fully upgraded to this release: see pontoon cluster finish-upgrade")
	}
	from, to, err := o.resolveTenants(ctx, cmd, conn, a, &spec)
	if err != nil {
		return nil, err
	}
	p, err := a.Plan(ctx, spec)
	if err != nil {
		return nil, err
	}
	unowned := losesLeaseOwners(p, len(from))
	if unowned && !o.force {
		return nil, fmt.Errorf("%w: adopt each tenant separately with --tenant, or pass --force", adopt.ErrUnowned)
	}
	quotas, err := conn.QueryPlan(ctx, &pontoonpb.PlanQuery{Quotas: true})
	if err = cmp.Or(err, checkQuotas(p, quotas.GetQuotas()), checkDisks(p, cluster.Nodes)); err != nil {
		return nil, err
	}
	w := cmd.OutOrStdout()
	fmt.Fprintf(w, "%s (%s) and %s will be copied from %q of %v to %q, which clients cannot use until the cut.\n",
		humanize.GroupedCount(int(p.Keys), "key"), humanize.Bytes(uint64(p.Bytes)), humanize.GroupedCount(p.Leases, "lease"),
		p.Prefix, p.From, p.As)
	p.SourceTenants, p.Tenants = lookup.Labels(from), lookup.Labels(to)
	printTenants(w, "Tenants in the source", from)
	printTenants(w, "Tenants in the destination", to)
	if p.User != "" {
		fmt.Fprintf(w, "The user %s will own the leases, and see the keys under %q.\n", p.User, p.As[len(p.Namespace):])
		warnAboutNamespace(ctx, w, conn, &p.Spec)
	}
	if unowned {
		fmt.Fprintln(w, "Warning: the tenants will not own the leases, so they cannot renew them.")
	}
	if p.OrderTime >= time.Second {
		fmt.Fprintf(w, "Keeping the order of revisions takes about %v, and up to %s in %s.\n",
			p.OrderTime.Round(time.Second), humanize.Bytes(uint64(p.OrderBytes)), os.TempDir())
	}
	if p.ReplacedLeases > 0 {
		fmt.Fprintf(w, "%s of this cluster with the source's IDs and TTLs but without keys, as left by an earlier copy, will be revoked and replaced.\n",
			humanize.GroupedCount(p.ReplacedLeases, "lease"))
	}
	if p.Keys == 0 {
		fmt.Fprintln(w, "Warning: the source has no such keys. Check --prefix and --exclude.")
	}
	if p.Prefix != "" && p.As != p.Namespace && strings.HasSuffix(p.Prefix, "/") != strings.HasSuffix(p.As, "/") {
		fmt.Fprintf(w, "Warning: only one of the prefixes ends in a slash, so %q becomes %q.\n", p.Prefix+"key", p.As+"key")
	}
	if p.RaisesRevision {
		fmt.Fprintln(w, adopt.JumpWarning(p.BaseRevision))
	}
	if err := previewHistory(ctx, w, a, p.Hiding, p.BaseRevision); err != nil {
		return nil, err
	}
	fmt.Fprintln(w, "History, versions, the revisions of keys, users and roles are not copied.\n"+restartWarning)
	return p, nil
}

func checkQuotas(p *adopt.Plan, states []*pontoonpb.QuotaState) error {
	for _, used := range states {
		q, ok, _ := quota.Parse(used.Quota, used.Limits)
		if ok && q.User == p.User && q.Leases > 0 && used.Leases+int64(p.Leases-p.ReplacedLeases) > q.Leases {
			return fmt.Errorf("the source's %d leases do not fit the quota of %v: raise it with pontoon tenant set or pontoon quota set", p.Leases, &q)
		}
		if ok && strings.HasPrefix(p.As, q.Prefix) &&
			(q.Keys > 0 && int64(used.Keys)+p.Keys > q.Keys || q.Bytes > 0 && int64(used.Bytes)+p.Bytes > q.Bytes) {
			return fmt.Errorf("the source's %d keys (%s) do not fit the quota of %v: raise it with pontoon tenant set or pontoon quota set",
				p.Keys, humanize.Bytes(uint64(p.Bytes)), &q)
		}
	}
	return nil
}

// checkDisks is an estimate: it assumes the average replication factor, and no compression.
func checkDisks(p *adopt.Plan, nodes []*pontoonpb.NodeStanding) error {
	var free, replicas, ranges uint64
	for _, n := range nodes {
		if n.Live && n.CapacityBytes == 0 {
			return nil // it has not measured its disk yet
		}
		free, replicas, ranges = free+n.FreeBytes, replicas+uint64(n.Replicas), ranges+uint64(n.Leaders)
	}
	if need := uint64(p.Bytes) * replicas / max(ranges, 1); free > 0 && ranges > 0 && need > free {
		return fmt.Errorf("the replicas need about %s, and the destination has %s free: add nodes or disk space",
			humanize.Bytes(need), humanize.Bytes(free))
	}
	return nil
}
