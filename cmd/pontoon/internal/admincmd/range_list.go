package admincmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newRangeListCommand() *cobra.Command {
	var (
		o    cli.ViewOptions
		req  pontoonpb.RangeListRequest
		from string
		to   string
		over time.Duration

		prefix, node string
	)
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List ranges with their span, leader, replicas, size and load",
		Long: `List the ranges in key order. Each holds the keys from FROM up to, but not including, TO. Range 1 is the placement
group, which holds no keys. For the busiest ranges first, use pontoon top ranges.`,
		Example: `  pontoon range list
  pontoon range list --endpoints=10.0.0.1:2379 -o json
  pontoon range list --prefix /registry/pods/
  pontoon range list --node n2
  pontoon range list --from /registry/ --to /registry0  # overlapping this span`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && req.UserOnly && o.Login.User == "" {
				req.UserOnly, o.Login.User = false, args[0] // --user NAME
				return nil
			}
			return cli.NoArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if over < 0 {
				return cli.Usagef("invalid --over %v: expected a positive duration, or 0", over)
			}
			req.Key = []byte(cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), from))
			req.RangeEnd = []byte(cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), to))
			if prefix != "" {
				if from != "" || to != "" {
					return cli.Usagef("--prefix cannot be combined with --from or --to")
				}
				req.Key = []byte(cli.ParseKeyOrLiteral(cmd.ErrOrStderr(), prefix))
				req.RangeEnd = keynames.EndOf(req.Key)
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				table, err := rangeList(ctx, a, &req, over)
				if err == nil && node != "" {
					err = table.keepNode(ctx, a, node)
				}
				return table, err
			})
		},
	}
	o.Register(cmd)
	cmd.Flags().StringVar(&from, "from", "", "list only ranges that contain keys at or after this key")
	cmd.Flags().StringVar(&to, "to", "", "list only ranges that contain keys before this key")
	cmd.Flags().StringVar(&prefix, "prefix", "", "list only ranges that contain keys with this prefix")
	cmd.Flags().StringVar(&node, "node", "", "list only ranges that have a replica on this node")
	cli.CompleteBy(cmd, "node", o.NodeNames())
	cmd.Flags().BoolVar(&req.CountKeys, "count", false, "scan ranges whose number of keys is not stored yet")
	cmd.Flags().DurationVar(&over, "over", 500*time.Millisecond, "sampling duration for the rates; 0 to omit them")
	user := cmd.Flags().Lookup("user")
	user.Value, user.NoOptDefVal = &userOrSpace{&o.Login, &req.UserOnly}, "true"
	user.Usage = "user to authenticate as: NAME or NAME:PASSWORD; with no value, omit the lease ranges"
	return cmd
}

// userOrSpace is the --user flag of `range list`. Without a value it selects the ranges of user keys, as it did before
// --user NAME was the login flag.
type userOrSpace struct {
	login    *cli.Login
	userOnly *bool
}

func (v *userOrSpace) String() string { return v.login.User }

func (v *userOrSpace) Type() string { return "string" }

func (v *userOrSpace) Set(s string) error {
	if only, err := strconv.ParseBool(s); err == nil {
		*v.userOnly = only
		return nil
	}
	v.login.User = s
	return nil
}

// rangeTable is the output of range list.
type rangeTable struct {
	ClusterID string     `json:"clusterId"`
	Revision  int64      `json:"revision"`
	Ranges    []rangeRow `json:"ranges"`
	// Placement is range 1. It is not among Ranges, because scripts expect those to have keys.
	Placement *rangeRow `json:"placementGroup,omitempty"`
	cli.Partial
}

type rangeRow struct {
	rangeView
	*rates // nil if they were not measured
}

func rangeList(ctx context.Context, a *cli.Conn, req *pontoonpb.RangeListRequest, over time.Duration) (*rangeTable, error) {
	var (
		resp *pontoonpb.RangeListResponse
		load map[uint64]*rates
		err  error
	)
	if over > 0 { // without counting keys, which would distort the interval
		resp, load, err = measureRates(ctx, a, &pontoonpb.RangeListRequest{Key: req.Key, RangeEnd: req.RangeEnd, UserOnly: req.UserOnly}, over)
	}
	if err == nil && (resp == nil || req.CountKeys) {
		resp, err = a.RangeList(ctx, req)
	}
	if err != nil {
		return nil, err
	}
	_ = a.LearnNames(ctx)
	out := &rangeTable{
		ClusterID: fmt.Sprintf("%x", resp.ClusterId), Revision: resp.Revision, Ranges: []rangeRow{}, Errors: resp.Errors,
	}
	for _, r := range resp.Ranges {
		out.Ranges = append(out.Ranges, rangeRow{newRangeView(a, r), load[r.GetRange().GetId()]})
	}
	if len(req.Key) == 0 && len(req.RangeEnd) == 0 && !req.UserOnly {
		if shown, err := a.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: uint64(ids.PlacementRange)}); err == nil {
			out.Placement = &rangeRow{rangeView: newRangeView(a, shown.Range)}
		} else {
			out.Errors = append(out.Errors, "range 1, the placement group, is not listed: "+cli.Plain(err))
		}
	}
	return out, nil
}

// keepNode drops the ranges that have no replica on a node, which is given by its name or ID.
func (l *rangeTable) keepNode(ctx context.Context, a *cli.Conn, node string) error {
	id, err := a.NodeNamed(ctx, node)
	if err != nil {
		return err
	}
	hexID := strconv.FormatUint(id, 16)
	elsewhere := func(r rangeRow) bool {
		return !slices.ContainsFunc(r.Replicas, func(replica replicaView) bool { return replica.NodeID == hexID })
	}
	l.Ranges = slices.DeleteFunc(l.Ranges, elsewhere)
	if l.Placement != nil && elsewhere(*l.Placement) {
		l.Placement = nil
	}
	return nil
}

func (l *rangeTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"RANGE", "FROM", "TO", "LEADER", "REPLICAS", "SIZE", "KEYS", "WRITES/S", "READS/S"},
		"APPLIED", "RESOLVED", "WRITES", "READS", "GENERATION", "TERM", "HISTORY FROM", "WRITTEN", "READ")
	t.Spare = []string{"KEYS", "REPLICAS"}
	if p := l.Placement; p != nil {
		t.Row(p.ID, p.from, p.to, p.Leader, p.nodes(), "-", "-", "-", "-", "-", "-", "-", "-", p.Generation, p.Term, "-", "-", "-")
	}
	for _, r := range l.Ranges {
		writes, reads := "-", "-"
		if r.rates != nil {
			writes, reads = humanize.Rate(r.WriteRate), humanize.Rate(r.ReadRate)
		}
		t.Row(r.ID, r.from, r.to, r.Leader, r.nodes(), humanize.Bytes(r.SizeBytes), r.keysText(), writes, reads,
			r.AppliedRevision, r.ResolvedRevision, r.Writes, r.Reads, r.Generation, r.Term, r.GCFloor,
			humanize.Bytes(uint64(r.WriteBytes)), humanize.Bytes(uint64(r.ReadBytes)))
	}
	return t.End()
}
