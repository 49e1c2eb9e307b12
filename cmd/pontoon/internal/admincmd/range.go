package admincmd

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/internal/text/keynames"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newRangeCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "range",
		Short: "Inspect, split, merge, move and recover ranges",
		Long: `A range is a contiguous span of keys, replicated by its own Raft group.

RANGE is a range ID or any key in the range. Quote a key that looks like an ID: '"42"'.`,
		Example: `  pontoon range list
  pontoon range show /registry/pods/default/web
  pontoon top ranges                   # the busiest first
  pontoon range split --range 3        # split a hot or large range`,
	}, newRangeListCommand(), takesKeys(newRangeShowCommand()), takesKeys(newRangeExplainCommand()),
		takesKeys(newRangeSplitCommand()), takesKeys(newRangeMergeCommand()), takesKeys(newRangeMoveCommand()),
		takesKeys(newRangeTransferCommand()), newRangePresplitCommand(), newRangeScatterCommand(),
		newRangeCheckCommand(), newRangeRecoverCommand())
}

func newRangeShowCommand() *cobra.Command {
	var (
		o            cli.ViewOptions
		count, lease bool
	)
	cmd := &cobra.Command{
		Use:   "show RANGE",
		Short: "Show a range and its replicas",
		Example: `  pontoon range show 3
  pontoon range show /registry/pods/default/web  # the range with this key
  pontoon range show --lease 694d77aa9e38260f    # the range with this lease`,
		Args:              cli.OneArg("a range ID (see pontoon range list) or a key"),
		ValidArgsFunction: cli.FirstArg(o.RangeIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			req, err := rangeNamed(args[0])
			if lease {
				req = &pontoonpb.RangeShowRequest{}
				req.Lease, err = parseLeaseID(args[0])
			}
			if err != nil {
				return err
			}
			req.CountKeys = count
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				resp, err := a.RangeShow(ctx, req)
				if err != nil {
					return nil, err
				}
				_ = a.LearnNames(ctx)
				return &rangeDetail{rangeView: newRangeView(a, resp.Range), Errors: resp.Errors}, nil
			})
		},
	}
	o.Register(cmd)
	cmd.Flags().BoolVar(&count, "count", false, "scan ranges whose number of keys is not stored yet")
	cmd.Flags().BoolVar(&lease, "lease", false, "RANGE is a lease ID in hexadecimal: show the range that has its record")
	return cmd
}

func newRangeExplainCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:   "explain RANGE",
		Short: "Explain a range's placement, its last changes, and its planned or blocked moves",
		Example: `  pontoon range explain 3
  pontoon range explain /registry/pods/default/web`,
		Args:              cli.OneArg("a range ID (see pontoon range list) or a key"),
		ValidArgsFunction: cli.FirstArg(o.RangeIDs()),
		RunE: func(cmd *cobra.Command, args []string) error {
			req, err := rangeNamed(args[0])
			if err != nil {
				return err
			}
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				found, err := a.RangeShow(ctx, req)
				if err != nil {
					return nil, err
				}
				p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{RangeId: found.Range.GetRange().GetId(), History: true})
				return &cli.Lines{Lines: p.GetLines()}, err
			})
		},
	}
	o.Register(cmd)
	return cmd
}

// rangeNamed parses a range argument: an ID or a key.
func rangeNamed(arg string) (*pontoonpb.RangeShowRequest, error) {
	if id, err := strconv.ParseUint(arg, 10, 64); err == nil {
		if id == 0 {
			return nil, cli.Usagef("invalid range ID 0; see pontoon range list")
		}
		return &pontoonpb.RangeShowRequest{RangeId: id}, nil
	}
	key, err := cli.ParseKey(arg)
	if err == nil && len(key) == 0 {
		key = []byte{0} // the least possible key
	}
	return &pontoonpb.RangeShowRequest{Key: key}, err
}

// parseLeaseID reads a lease ID as etcdctl or the tables print it.
func parseLeaseID(arg string) (int64, error) {
	id, err := strconv.ParseInt(strings.TrimPrefix(arg, "lease:"), 16, 64)
	if err != nil || id == 0 {
		return 0, cli.Usagef(
			"invalid lease ID %q: expected a nonzero hexadecimal number up to 7fffffffffffffff, as etcdctl prints it", arg)
	}
	return id, nil
}

// takesKeys makes a command warn about an argument that looks like the bound of a lease range. It is a valid key, too.
func takesKeys(cmd *cobra.Command) *cobra.Command {
	cmd.PreRun = func(cmd *cobra.Command, args []string) {
		remedy := "pontoon range show --lease prints the ID of a lease range"
		if cmd.Flags().Lookup("lease") != nil {
			remedy = "add --lease for a lease ID"
		}
		for _, arg := range args {
			if _, err := parseLeaseID(arg); err == nil && strings.HasPrefix(arg, "lease:") && !cmd.Flags().Changed("lease") {
				fmt.Fprintf(cmd.ErrOrStderr(), "warning: %s is read as a user key; %s\n", arg, remedy)
			}
		}
	}
	return cmd
}

// rangeView is a range as it is printed. Each bound comes in two forms: readable, and exact. The exact form
// is the base64 of the user's key without its space byte, or null for the end of a space.
type rangeView struct {
	ID               uint64        `json:"id"`
	Space            string        `json:"space"`
	From             string        `json:"from"`
	To               string        `json:"to"`
	FromKey          []byte        `json:"fromKey"`
	ToKey            []byte        `json:"toKey"`
	Generation       uint64        `json:"generation"`
	Leader           string        `json:"leader"`
	Term             uint64        `json:"term"`
	SizeBytes        uint64        `json:"sizeBytes"`
	Keys             *int64        `json:"keys,omitempty"` // absent if not counted
	AppliedRevision  int64         `json:"appliedRevision"`
	ResolvedRevision int64         `json:"resolvedRevision"`
	GCFloor          int64         `json:"gcFloor"`
	Writes           int64         `json:"writes"`
	Reads            int64         `json:"reads"`
	WriteBytes       int64         `json:"writeBytes"`
	ReadBytes        int64         `json:"readBytes"`
	Replicas         []replicaView `json:"replicas"`

	from, to string // for tables
}

type replicaView struct {
	Replica         uint64 `json:"replica"`
	Node            string `json:"node"`
	NodeID          string `json:"nodeId"` // hexadecimal, as etcdctl prints it
	Learner         bool   `json:"learner,omitempty"`
	Leaving         bool   `json:"leaving,omitempty"`
	Answered        bool   `json:"answered"` // the following fields are set only if the replica responded
	Leader          string `json:"leader,omitempty"`
	Term            uint64 `json:"term,omitempty"`
	Commit          uint64 `json:"commit,omitempty"`
	Applied         uint64 `json:"applied,omitempty"`
	Last            uint64 `json:"last,omitempty"`
	AppliedRevision int64  `json:"appliedRevision,omitempty"`
	SizeBytes       uint64 `json:"sizeBytes,omitempty"`
	Asleep          bool   `json:"asleep,omitempty"`
}

func newRangeView(a *cli.Conn, r *pontoonpb.RangeInfo) rangeView {
	d, load := r.GetRange(), r.GetLoad()
	out := rangeView{
		ID: d.GetId(), Space: "user", From: ids.KeyString(d.GetStart()), To: cli.EndText(d),
		Generation: d.GetGeneration(), Leader: a.NodeName(r.GetLeader()), Term: r.GetTerm(), SizeBytes: r.GetSizeBytes(),
		AppliedRevision: r.GetAppliedRevision(), ResolvedRevision: r.GetResolvedRevision(), GCFloor: r.GetGcFloor(),
		Writes: load.GetWrites(), Reads: load.GetReads(), WriteBytes: load.GetWriteBytes(), ReadBytes: load.GetReadBytes(),
	}
	out.from, out.to = keynames.Bounds(d.GetStart(), d.GetEnd())
	if start := d.GetStart(); len(start) > 0 {
		out.FromKey = start[1:]
		if start[0] == ids.SpaceSystem {
			out.Space = "system"
		}
		if end := d.GetEnd(); len(end) > 0 && end[0] == start[0] {
			out.ToKey = end[1:]
		}
	}
	if keys := r.GetKeys(); keys >= 0 {
		out.Keys = &keys
	}
	for _, rd := range d.GetReplicas() {
		rv := replicaView{
			Replica: rd.Replica, Node: a.NodeName(rd.Node), NodeID: fmt.Sprintf("%x", rd.Node), Learner: rd.Learner, Leaving: rd.Leaving,
		}
		for _, p := range r.GetReplicas() {
			if p.Replica == rd.Replica {
				rv.Answered, rv.Leader, rv.Term, rv.Asleep, rv.SizeBytes = true, a.NodeName(p.Leader), p.Term, p.Asleep, p.SizeBytes
				rv.Commit, rv.Applied, rv.Last, rv.AppliedRevision = p.CommitIndex, p.AppliedIndex, p.LastIndex, p.AppliedRevision
			}
		}
		out.Replicas = append(out.Replicas, rv)
	}
	return out
}

func (r *rangeView) keysText() string {
	if r.Keys == nil {
		return "-"
	}
	return strconv.FormatInt(*r.Keys, 10)
}

// nodes lists the nodes that have replicas.
func (r *rangeView) nodes() string {
	names := make([]string, len(r.Replicas))
	for i, p := range r.Replicas {
		names[i] = p.Node
		switch {
		case p.Learner:
			names[i] += "(learner)"
		case p.Leaving:
			names[i] += "(leaving)"
		}
	}
	return strings.Join(names, ",")
}

// rangeDetail is the output of range show.
type rangeDetail struct {
	rangeView
	cli.Partial
}

func (r *rangeDetail) Print(w io.Writer, wide bool) error {
	span := fmt.Sprintf("from %s to %s", r.from, r.to)
	if r.ID == uint64(ids.PlacementRange) {
		span = "no keys: the placement group tracks nodes and ranges, and assigns revisions"
	}
	size := humanize.Bytes(r.SizeBytes)
	if r.Keys != nil {
		size += ", " + humanize.Count(int(*r.Keys), "key")
	}
	err := term.Facts(w,
		"Range", strconv.FormatUint(r.ID, 10),
		"Span", span,
		"Generation", strconv.FormatUint(r.Generation, 10),
		"Leader", fmt.Sprintf("%s, term %d", r.Leader, r.Term),
		"Size", size,
		"Revisions", fmt.Sprintf("applied %d, resolved %d, history from %d", r.AppliedRevision, r.ResolvedRevision, r.GCFloor),
		"Load", fmt.Sprintf("%d writes (%s), %d reads (%s) since the replicas were opened",
			r.Writes, humanize.Bytes(uint64(r.WriteBytes)), r.Reads, humanize.Bytes(uint64(r.ReadBytes))))
	if err != nil {
		return err
	}
	fmt.Fprintln(w)
	t := term.NewTable(w, wide, []string{"REPLICA", "NODE", "ROLE", "KNOWN LEADER", "TERM", "COMMIT", "APPLIED", "LAST", "REVISION", "SIZE"},
		"ASLEEP", "NODE ID")
	t.Spare = []string{"LAST", "TERM"}
	for _, p := range r.Replicas {
		if !p.Answered {
			t.Row(p.Replica, p.Node, p.role(r.Leader), "no response", "-", "-", "-", "-", "-", "-", "-", p.NodeID)
			continue
		}
		t.Row(p.Replica, p.Node, p.role(r.Leader), p.Leader, p.Term, p.Commit, p.Applied, p.Last, p.AppliedRevision, humanize.Bytes(p.SizeBytes),
			p.Asleep, p.NodeID)
	}
	return t.End()
}

func (p *replicaView) role(leader string) string {
	switch {
	case p.Learner:
		return "learner"
	case p.Leaving:
		return "leaving"
	case p.Node == leader:
		return "leader"
	}
	return "voter"
}
