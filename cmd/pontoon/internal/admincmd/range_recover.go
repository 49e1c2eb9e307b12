package admincmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cluster/recovery/indoubt"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/observe/problem"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
)

// recoverTimeout is the minimum timeout of the recovery's calls. Each is many steps on all nodes, and the
// server limits every step.
const recoverTimeout = 30 * time.Minute

// planTimeout is the minimum timeout of the plan, which waits for unreachable nodes and for transactions in flight.
const planTimeout = time.Minute

var errUnchecked = errors.New("nothing was changed: this node runs a release that cannot check whether the recovery leaves " +
	"transactions partly applied, or gives a deleted tenant's keys to its successor; upgrade the surviving nodes and retry")

func newRangeRecoverCommand() *cobra.Command {
	var o cli.ChangeOptions
	req := &pontoonpb.RecoveryRequest{}
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Rebuild ranges that lost quorum from their surviving replicas",
		Long: `Rebuild every range that lost quorum from its most up-to-date surviving replica, while the other ranges keep
serving. The command prints a plan and asks before it changes anything.

This can lose acknowledged writes, and it permanently removes all unreachable nodes. If a lost node can still be
started, start it instead. Otherwise make sure that the lost nodes stay stopped.

It rewinds no range. So it refuses if a transaction could be left partly applied, which is likely if any transaction
across ranges has run since shortly before the loss. --allow-partial-txns accepts that.

If the command is interrupted, run it again.`,
		Example: "  pontoon range recover --dry-run\n  pontoon range recover",
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				conn := a.GRPC
				if c, ok := conn.(cli.PatientConn); ok {
					conn = cli.PatientConn{ClientConnInterface: c.ClientConnInterface, Timeout: max(o.Timeout, recoverTimeout)}
				}
				status := func() (*pontoonpb.OverviewResponse, error) { return a.Overview(ctx, &pontoonpb.OverviewRequest{}) }
				return recoverRanges(ctx, &o, cmd, pontoonpb.NewRecoveryClient(conn), req, status)
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	cmd.Flags().BoolVar(&req.RecreateEmpty, "recreate-empty", false,
		"replace ranges that have no surviving replica with empty ones; their keys are lost permanently (implies --allow-partial-txns)")
	cmd.Flags().BoolVar(&req.AllowPartialTxns, "allow-partial-txns", false,
		"recover even if transactions, deletes or lease revocations across ranges may be left partly applied")
	cmd.Flags().BoolVar(&req.DropInheritedKeys, "drop-inherited-keys", false,
		"delete keys that predate their tenant if a stale replica cannot tell them from a deleted tenant's")
	return cmd
}

func recoverRanges(
	ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, c pontoonpb.RecoveryClient, req *pontoonpb.RecoveryRequest,
	status func() (*pontoonpb.OverviewResponse, error),
) error {
	out := cmd.OutOrStdout()
	planning, cancel := context.WithTimeout(ctx, max(o.Timeout, planTimeout))
	defer cancel()
	plan, err := c.RecoveryPlan(planning, req)
	if err != nil {
		return err
	}
	setRecovery(&o.Result, "plan", plan)
	if len(plan.Ranges) == 0 && !plan.Interrupted {
		fmt.Fprintln(out, "Every range has a quorum of reachable nodes: there is nothing to recover.")
		printLackOfSpace(out, status)
		return nil
	}
	if !plan.ChecksTxns {
		return errUnchecked
	}
	if err := printRecoveryPlan(out, plan); err != nil {
		return err
	}
	if req.AllowPartialTxns || req.RecreateEmpty {
		fmt.Fprintln(out, "Transactions across ranges may be left partly applied.")
	}
	if req.DropInheritedKeys {
		fmt.Fprintln(out, "Tenants that started after a survivor fell behind lose the keys of that range that predate them.")
	}
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	for _, n := range plan.Lost {
		req.Lost = append(req.Lost, n.Id)
	}
	done, err := c.RangeRecover(ctx, req)
	if err != nil {
		return err
	}
	setRecovery(&o.Result, "recovered", done)
	fmt.Fprintf(out, "\nRecovered %s.\n", humanize.Count(len(done.Ranges), "range"))
	if err := printRecovered(out, done.Ranges); err != nil {
		return err
	}
	fmt.Fprint(out, indoubt.Warning(done.InDoubt))
	if done.Compacted > 0 {
		fmt.Fprintf(out, "History is compacted at revision %d.\n", done.Compacted)
	}
	if done.InheritedKeys > 0 {
		fmt.Fprintf(out, "Deleted %s from before the start of a tenant at the same prefix.\n", humanize.Count(int(done.InheritedKeys), "key"))
	}
	if done.OrphanedKeys > 0 {
		fmt.Fprintf(out, "Deleted %s of leases that no longer exist.\n", humanize.Count(int(done.OrphanedKeys), "key"))
	}
	if slices.ContainsFunc(done.Ranges, (*pontoonpb.RecoveredRange).GetEmpty) {
		fmt.Fprintln(out, "Backups from now on lack the keys of the recreated ranges. To restore those keys, pick a revision\n"+
			"from before the loss in pontoon backup list, and pass it to pontoon backup restore --prefix KEYS --revision N.")
	}
	fmt.Fprintln(out, "Recovered ranges have one replica until they are repaired: see pontoon cluster status. Take a new backup.")
	return nil
}

// setRecovery adds a report to a result, in the form that it has in the admin API.
func setRecovery(r *cli.Result, name string, report *pontoonpb.RecoveryReport) {
	text, _ := protojson.Marshal(report) // a message that was received is valid
	r.Set(name, json.RawMessage(text))
}

// printLackOfSpace names the reachable nodes that cannot catch up, for which a range may lack quorum all the same.
func printLackOfSpace(w io.Writer, status func() (*pontoonpb.OverviewResponse, error)) {
	o, err := status()
	if err != nil {
		fmt.Fprintln(w, "If requests still fail, see pontoon cluster status.")
		return
	}
	for _, p := range o.Problems {
		if p.Kind == problem.ReplicaNoSpace.Name {
			fmt.Fprintf(w, "But %s: %s.\n", p.Text, p.Remedy)
		}
	}
}

func printRecoveryPlan(w io.Writer, plan *pontoonpb.RecoveryReport) error {
	if plan.Interrupted {
		fmt.Fprintln(w, "Resuming an unfinished recovery.")
	}
	if err := printRecovered(w, plan.Ranges); err != nil {
		return err
	}
	fmt.Fprint(w, indoubt.Warning(plan.InDoubt))
	printLost(w, plan)
	if plan.LostHaveQuorum {
		fmt.Fprintln(w, "WARNING: these nodes have a quorum of their own. If they are running behind a network partition,\n"+
			"they keep serving and the cluster splits in two permanently, even after the partition heals. You would have to\n"+
			"discard the writes of one side. Run pontoon cluster status on them, or power them off, before you continue.")
	}
	for _, r := range plan.Ranges {
		if d := wire.DescriptorFromProto(r.Range); d.ID != ids.PlacementRange && ids.UserSpace.Covers(d.Span) {
			fmt.Fprintln(w, "Acknowledged writes may be lost.\n"+
				"The history of all ranges will be compacted. Watchers of these ranges, and any that resume, have to list again.")
			break
		}
	}
	return nil
}

func printLost(w io.Writer, plan *pontoonpb.RecoveryReport) {
	if len(plan.Lost) == 0 {
		return
	}
	names := func(nodes []*pontoonpb.RecoveryNode) string {
		var all []string
		for _, n := range nodes {
			all = append(all, term.Printable(n.Name))
		}
		slices.Sort(all)
		return strings.Join(all, ", ")
	}
	fmt.Fprintf(w, "Unreachable nodes will be removed permanently: %s.\n", names(plan.Lost))
	if len(plan.Diverged) == 0 {
		fmt.Fprintln(w, "The writes that only they have are given up. If they can still be started, start them instead. Otherwise keep them stopped.")
		return
	}
	fmt.Fprintf(w, "WARNING: a surviving node has another history than %[1]s, so starting %[1]s may not restore quorum.\n"+
		"The recovery gives up the writes that only the removed nodes have. To keep those writes instead, stop all nodes and run\n"+
		"pontoon salvage on the directories of that side. Otherwise keep the removed nodes stopped.\n", names(plan.Diverged))
}

func printRecovered(w io.Writer, ranges []*pontoonpb.RecoveredRange) error {
	if len(ranges) == 0 {
		return nil
	}
	t := term.NewTable(w, false, []string{"RANGE", "KEYS", "REPLICAS LEFT", "SURVIVOR", "MAY BE LOST", "UNDECIDED", "LEASES"})
	for _, r := range ranges {
		d := wire.DescriptorFromProto(r.Range)
		if r.Empty {
			id := "new"
			if d.ID != 0 {
				id = fmt.Sprint(d.ID)
			}
			t.Row(id, exactKeys(d), "none", "-", "everything", "-", "-")
			continue
		}
		lost := fmt.Sprintf("writes after revision %d", r.CompleteThrough)
		switch {
		case d.ID == ids.PlacementRange:
			lost = "recent settings"
		case !ids.UserSpace.Covers(d.Span):
			lost = "recent lease changes"
		}
		t.Row(d.ID, exactKeys(d), fmt.Sprintf("%d of %d", r.VotersLeft, r.Voters),
			term.Printable(r.GetSurvivor().GetName()), lost, r.Undecided, r.Leases)
	}
	err := t.End()
	fmt.Fprintln(w)
	for _, r := range ranges {
		if r.Discarded != nil {
			fmt.Fprintf(w, "WARNING: %s has newer writes of range %d than the survivor, but its replica is quarantined.\n"+
				"The recovery deletes it. Copy that node's data directory first if you may need them.\n",
				term.Printable(r.Discarded.GetName()), r.Range.GetId())
		}
		if r.Quarantined {
			fmt.Fprintf(w, "WARNING: the survivor of range %d is quarantined, so its keys may be corrupt. No other replica has them.\n"+
				"Check them after the recovery, or restore them from a backup.\n", r.Range.GetId())
		}
	}
	return err
}

// exactKeys describes a range's keys without abbreviating them, because the operator may have to restore them.
func exactKeys(d *ids.Descriptor) string {
	if d.ID == ids.PlacementRange || !ids.UserSpace.Covers(d.Span) || d.Span.Covers(ids.UserSpace) {
		return overview.What(d)
	}
	return ids.KeyString(d.Span.Start) + " to " + ids.KeyString(d.Span.End)
}
