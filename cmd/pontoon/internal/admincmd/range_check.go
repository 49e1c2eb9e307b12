package admincmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newRangeCheckCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:   "check [RANGE...]",
		Short: "Check replica consistency for some or all ranges",
		Long: `Compare hashes of each replica's data, taken at the same position in the range's Raft log. With no
arguments, check all ranges. Nodes also run this check slowly in the background. A replica that is inconsistent
with the majority stops serving and is replaced; until then, etcdctl alarm list shows its node.

A check reads the whole range, which can take minutes. --command-timeout limits only the time without progress.

The exit code is 1 if replicas are inconsistent, and 3 if none are but some could not be checked. The
verdict of such a range is unknown. If it was moving or merging, repeat the command.`,
		Example: `  pontoon range check
  pontoon range check 3 /registry/pods/default/web`,
		ValidArgsFunction: o.RangeIDs(),
		RunE: func(cmd *cobra.Command, args []string) error {
			var found *checkTable
			err := o.Show(cmd, func(ctx context.Context, a *cli.Conn) (_ cli.Answer, err error) {
				found, err = checkRange(ctx, a, args, o.Timeout)
				return found, err
			})
			switch {
			case err != nil || found == nil:
				return err
			case found.Different > 0:
				return &cli.ExitError{Code: 1, Err: fmt.Errorf("inconsistent replicas in %s", humanize.Count(found.Different, "range"))}
			case found.skipped() > 0:
				return &cli.ExitError{Code: cli.ExitUnwell, Err: fmt.Errorf("%s could not be checked on all replicas", humanize.Count(found.skipped(), "range"))}
			}
			return nil
		},
	}
	o.Register(cmd)
	return cmd
}

// checkTable is the output of range check.
type checkTable struct {
	Ranges    []checkedRange `json:"ranges"`
	Different int            `json:"different"`
	Errors    []string       `json:"errors,omitempty"`
}

// skipped counts the ranges with a replica that was not compared.
func (t *checkTable) skipped() int {
	n := len(t.Errors)
	for _, r := range t.Ranges {
		if r.Verdict == "unknown" || slices.ContainsFunc(r.Replicas, func(c checkedReplica) bool { return c.Error != "" }) {
			n++
		}
	}
	return n
}

// checkedRange is the result of one check.
type checkedRange struct {
	ID       uint64           `json:"id"`
	Index    uint64           `json:"index"`
	Verdict  string           `json:"verdict"` // same, different, unknown
	Repair   string           `json:"repair,omitempty"`
	Replicas []checkedReplica `json:"replicas"`
}

type checkedReplica struct {
	Replica uint64 `json:"replica"`
	Node    string `json:"node"`
	Hash    string `json:"hash,omitempty"`
	Odd     bool   `json:"odd,omitempty"`
	Error   string `json:"error,omitempty"`
}

var verdicts = map[pontoonpb.RangeCheckResponse_Verdict]string{
	pontoonpb.RangeCheckResponse_SAME: "same", pontoonpb.RangeCheckResponse_DIFFERENT: "different",
}

// checkRange compares the replicas of one range after the other. If a range cannot be checked, it continues with
// the next one.
func checkRange(ctx context.Context, a *cli.Conn, args []string, patience time.Duration) (*checkTable, error) {
	which, err := rangesNamed(ctx, a, args)
	if err != nil {
		return nil, err
	}
	_ = a.LearnNames(ctx)
	out := &checkTable{Ranges: []checkedRange{}}
	for _, id := range which {
		resp, err := a.RangeCheck(ctx, &pontoonpb.RangeCheckRequest{RangeId: id, PatienceMillis: max(patience.Milliseconds(), 1)}, cli.WhileAlive{})
		if err != nil {
			out.Errors = append(out.Errors, fmt.Sprintf("range %d: %s", id, cli.Plain(err)))
			continue
		}
		r := checkedRange{ID: id, Index: resp.Index, Verdict: verdicts[resp.Verdict], Repair: resp.Repair}
		switch r.Verdict {
		case "different":
			out.Different++
		case "":
			r.Verdict = "unknown"
		}
		for _, h := range resp.Replicas {
			c := checkedReplica{Replica: h.Replica, Node: a.NodeName(h.Node), Odd: h.Odd, Error: h.Error}
			if h.Hash != 0 { // an operator gets no hashes
				c.Hash = fmt.Sprintf("%016x", h.Hash)
			}
			if h.Error != "" && r.Verdict == "same" { // the server compares only the replicas that have a hash
				r.Verdict = "unknown"
			}
			r.Replicas = append(r.Replicas, c)
		}
		out.Ranges = append(out.Ranges, r)
	}
	if len(out.Ranges) == 0 && len(out.Errors) > 0 {
		return nil, errors.New(out.Errors[0])
	}
	return out, nil
}

// rangesNamed returns the ids of the ranges that the operator names. Without names it returns all.
func rangesNamed(ctx context.Context, a *cli.Conn, args []string) (which []uint64, err error) {
	if len(args) == 0 {
		resp, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{})
		for _, r := range resp.GetRanges() {
			if id := r.GetRange().GetId(); id != uint64(ids.PlacementRange) {
				which = append(which, id)
			}
		}
		return which, err
	}
	for _, arg := range args {
		req, err := rangeNamed(arg)
		if err != nil {
			return nil, err
		}
		if req.RangeId == 0 {
			resp, err := a.RangeShow(ctx, req)
			if err != nil {
				return nil, err
			}
			req.RangeId = resp.Range.GetRange().GetId()
		}
		which = append(which, req.RangeId)
	}
	return which, nil
}

func (t *checkTable) Warnings() []string {
	out := t.Errors
	for _, r := range t.Ranges {
		if r.Repair != "" {
			out = append(out, fmt.Sprintf("range %d: %s", r.ID, r.Repair))
		}
	}
	return out
}

func (t *checkTable) Print(w io.Writer, wide bool) error {
	tab := term.NewTable(w, wide, []string{"RANGE", "VERDICT", "REPLICA", "NODE", "HASH", ""}, "INDEX")
	for _, r := range t.Ranges {
		for _, p := range r.Replicas {
			note := p.Error
			if p.Odd {
				note = "inconsistent with the majority"
			}
			tab.Row(r.ID, r.Verdict, p.Replica, p.Node, cli.OrNone(p.Hash), note, r.Index)
		}
	}
	return tab.End()
}
