package admincmd

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newRangeSplitCommand() *cobra.Command {
	var (
		o     = cli.ChangeOptions{Needs: cli.OperatorRole}
		lease bool
		named string
	)
	cmd := &cobra.Command{
		Use:   "split (--range RANGE | KEY…)",
		Short: "Split a hot or large range in two, or split at given keys",
		Long: `With --range, sample the range's requests for up to three seconds, and split it at the key that divides its load.
If no key does, as for an idle range, use the key that divides its size. The preview shows the key and the reason.

Otherwise, split the range that contains KEY. The new range starts at KEY and has its replicas on the same nodes.

With --lease, each KEY is a lease ID in hexadecimal, which need not exist. IDs are ordered as signed 64-bit
integers, and generated ones are spread evenly from 1 to 7fffffffffffffff. Duplicates are ignored.`,
		Example: `  pontoon range split --range 3                 # see pontoon top ranges
  pontoon range split /registry/pods/
  pontoon range split /a/ /b/ /c/ --yes         # see pontoon range presplit
  pontoon range split --lease 4000000000000000  # halve the leases`,
		Args: func(cmd *cobra.Command, args []string) error {
			switch chooses := cmd.Flags().Changed("range"); {
			case chooses && (len(args) > 0 || lease):
				return cli.Usagef("--range chooses the key itself: pass either --range or keys")
			case chooses && named == "":
				return cli.Usagef(`invalid --range "": expected a range ID (see pontoon range list) or a key`)
			case !chooses && len(args) == 0:
				return cli.Usagef("expected --range ID, or at least one key to split at")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if named != "" {
				return onRange(&o, cmd, named, func(ctx context.Context, a *cli.Conn, d *pontoonpb.Descriptor) error {
					return splitAtChosenKey(ctx, &o, cmd, a, d.Id)
				})
			}
			splits, err := parseSplits(args, lease)
			if err != nil {
				return err
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				if !lease && len(args) == 1 {
					warnOfRangeID(ctx, cmd, a, args[0])
				}
				return splitRange(ctx, &o, cmd, a, splits)
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	cmd.Flags().StringVar(&named, "range", "", "ID of the range to split, or a key in it; the cluster chooses the split key")
	cmd.Flags().BoolVar(&lease, "lease", false, "split the lease records, at lease IDs instead of keys")
	cli.CompleteBy(cmd, "range", o.RangeIDs())
	return cmd
}

// warnOfRangeID warns if a key is also the ID of a range, because the other range commands would read it as that ID.
func warnOfRangeID(ctx context.Context, cmd *cobra.Command, a *cli.Conn, arg string) {
	id, err := strconv.ParseUint(arg, 10, 64)
	if err != nil || id == 0 {
		return
	}
	if _, err := a.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: id}); err == nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s is read as the key %[1]q; to split range %d, use --range %[2]d\n", arg, id)
	}
}

// splitAtChosenKey lets the cluster choose a key, and splits at the one that it has previewed.
func splitAtChosenKey(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, id uint64) error {
	resp, err := a.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{RangeId: id, Preview: true})
	if err != nil {
		return err
	}
	key := resp.After[len(resp.After)-1].Start
	req := &pontoonpb.RangeSplitRequest{Key: ids.EtcdKey(key)}
	if lease, _, ok := ids.ParseLeaseKey(key); ok {
		req = &pontoonpb.RangeSplitRequest{Lease: lease}
	}
	printLines(cmd.OutOrStdout(), resp.Lines...)
	created, err := confirmSplits(ctx, o, cmd, a, []*pontoonpb.RangeSplitRequest{req})
	for _, d := range created {
		fmt.Fprintf(cmd.OutOrStdout(), "It is on the same nodes as range %d. To move its load to another one now, run "+
			"pontoon range transfer-leader %d --to NODE.\n", id, d.Id)
	}
	return err
}

// parseSplits reads keys or lease IDs, and drops duplicates.
func parseSplits(args []string, lease bool) (splits []*pontoonpb.RangeSplitRequest, err error) {
	seen := map[string]bool{}
	for _, arg := range args {
		req := &pontoonpb.RangeSplitRequest{}
		if lease {
			req.Lease, err = parseLeaseID(arg)
		} else {
			req.Key, err = cli.ParseKey(arg)
		}
		if err != nil {
			return nil, err
		}
		if name := fmt.Sprint(req.Lease, req.Key); !seen[name] {
			seen[name], splits = true, append(splits, req)
		}
	}
	return splits, nil
}

func splitRange(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, splits []*pontoonpb.RangeSplitRequest) error {
	out := cmd.OutOrStdout()
	todo := splits[:0:0]
	for _, req := range splits {
		resp, err := a.RangeSplit(ctx, &pontoonpb.RangeSplitRequest{Key: req.Key, Lease: req.Lease, Preview: true})
		if err != nil {
			return err
		}
		printLines(out, resp.Lines...)
		if len(resp.After) > 1 { // else a range starts there already
			todo = append(todo, req)
		}
	}
	if len(todo) == 0 {
		return nil
	}
	_, err := confirmSplits(ctx, o, cmd, a, todo)
	return err
}

// confirmSplits makes the splits that were just previewed, if the operator agrees. It prints and returns the new ranges.
func confirmSplits(
	ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, splits []*pontoonpb.RangeSplitRequest,
) ([]*pontoonpb.Descriptor, error) {
	if ok, err := o.Agreed(cmd); !ok {
		return nil, err
	}
	created, err := splitAll(ctx, a, splits)
	views := []map[string]any{}
	for _, d := range created {
		views = append(views, map[string]any{"id": d.Id, "from": ids.KeyString(d.Start), "to": cli.EndText(d)})
		what := "keys"
		if ids.SystemSpan.Contains(d.Start) {
			what = "leases"
		}
		fmt.Fprintf(cmd.OutOrStdout(), "Range %d holds the %s from %s.\n", d.Id, what, keynames.Between(d.Start, d.End))
	}
	o.Result.Set("created", views)
	return created, err
}

// splitAll splits until one split fails. It returns the new ranges in key order, as the last split left them.
func splitAll(ctx context.Context, a *cli.Conn, splits []*pontoonpb.RangeSplitRequest) (_ []*pontoonpb.Descriptor, err error) {
	created := map[uint64]*pontoonpb.Descriptor{}
	for _, req := range splits {
		var resp *pontoonpb.RangeChangeResponse
		if resp, err = a.RangeSplit(ctx, req); err != nil {
			break
		}
		for i, d := range resp.After {
			if i == len(resp.After)-1 || created[d.Id] != nil {
				created[d.Id] = d
			}
		}
	}
	return slices.SortedFunc(maps.Values(created), func(x, y *pontoonpb.Descriptor) int { return bytes.Compare(x.Start, y.Start) }), err
}
