package admincmd

import (
	"context"
	"errors"
	"io"

	"github.com/pontoon-kv/pontoon/cluster/nodechange"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// changeNodes prints the cluster's verdict on a change, and makes the change if the verdict and the operator allow it.
// The returned verdict is nil unless the change was made.
func changeNodes(
	ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, set *pontoonpb.SetNodeState,
) (*pontoonpb.NodeVerdict, error) {
	verdict, err := checkNodes(ctx, a, set)
	if err != nil {
		return nil, err
	}
	printLines(cmd.OutOrStdout(), verdict.Effects...)
	if err := conclude(cmd.OutOrStdout(), verdict); err != nil {
		return nil, err
	}
	if ok, err := o.Agreed(cmd); !ok {
		return nil, err
	}
	if !o.Yes { // the prompt may have been open for long, and a node of 0.8.0 would not check again
		if verdict, err = checkNodes(ctx, a, set); err != nil {
			return nil, err
		}
		if err := conclude(io.Discard, verdict); err != nil {
			return nil, err
		}
	}
	if err := setNodeState(ctx, a, cmd.OutOrStdout(), set); err != nil {
		return nil, err
	}
	return verdict, nil
}

// conclude returns the refusal of a verdict as an error, or else prints its warnings.
func conclude(out io.Writer, verdict *pontoonpb.NodeVerdict) error {
	if verdict.Refusal != "" {
		return errors.New(term.Printable(verdict.Refusal))
	}
	printLines(out, verdict.Warnings...)
	return nil
}

// checkNodes asks for the verdict on a change. A node of 0.8.0 has none, so the server's own check then runs here.
func checkNodes(ctx context.Context, a *cli.Conn, set *pontoonpb.SetNodeState) (*pontoonpb.NodeVerdict, error) {
	query := &pontoonpb.PlanQuery{Suppose: set}
	preview, err := a.Plan(ctx, query, cli.WhileAlive{})
	if err == nil && preview.Verdict == nil {
		notAPeer := func(ids.NodeID) bool { return false }
		preview, err = nodechange.Judge{Cluster: remoteQueries{a}, Connected: notAPeer}.Check(ctx, query)
	}
	return preview.GetVerdict(), err
}

func setNodeState(ctx context.Context, a *cli.Conn, out io.Writer, set *pontoonpb.SetNodeState) error {
	_, err := a.NodeState(ctx, set, cli.WhileAlive{})
	takesOneNode := len(set.Others) > 0 && status.Code(err) == codes.InvalidArgument // as in 0.8.0
	if !takesOneNode {
		return err
	}
	for i, id := range append([]uint64{set.Node}, set.Others...) {
		one := &pontoonpb.SetNodeState{Node: id, State: set.State, Force: set.Force, BestEffort: set.BestEffort}
		if _, err := a.NodeState(ctx, one, cli.WhileAlive{}); err != nil {
			if i > 0 {
				printLines(out, "The nodes before "+a.NodeName(id)+" are being removed; run the command again for the others.")
			}
			return err
		}
	}
	return nil
}

// remoteQueries is a nodechange.Cluster behind a connection.
type remoteQueries struct{ a *cli.Conn }

func (q remoteQueries) Plan(ctx context.Context, r *pontoonpb.PlanQuery) (*pontoonpb.PlanReply, error) {
	return q.a.QueryPlan(ctx, r)
}

func (q remoteQueries) RangeList(ctx context.Context, r *pontoonpb.RangeListRequest) (*pontoonpb.RangeListResponse, error) {
	return q.a.RangeList(ctx, r)
}

func (q remoteQueries) RangeShow(ctx context.Context, r *pontoonpb.RangeShowRequest) (*pontoonpb.RangeShowResponse, error) {
	return q.a.RangeShow(ctx, r)
}

func (q remoteQueries) Overview(ctx context.Context, r *pontoonpb.OverviewRequest) (*pontoonpb.OverviewResponse, error) {
	return q.a.Overview(ctx, r)
}

func (q remoteQueries) Settings(ctx context.Context, r *pontoonpb.SettingsRequest) (*pontoonpb.SettingsResponse, error) {
	return q.a.Settings(ctx, r)
}
