package admincmd

import (
	"context"
	"errors"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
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
	if err := conclude(o, cmd, verdict); err != nil {
		return nil, err
	}
	if ok, err := o.Agreed(cmd); !ok {
		return nil, err
	}
	// The server judges the change again, because the prompt may have been open for long.
	final, err := a.NodeState(ctx, set, cli.WhileAlive{})
	if err != nil {
		return nil, err
	}
	if final.CancelsDecommission && !verdict.CancelsDecommission {
		return final, conclude(o, cmd, final)
	}
	return verdict, nil
}

// conclude adds a verdict to the result. It returns its refusal as an error, or else prints its warnings.
func conclude(o *cli.ChangeOptions, cmd *cobra.Command, verdict *pontoonpb.NodeVerdict) error {
	o.Result.Set("refused", verdict.Refusal != "")
	o.Result.Set("warnings", append([]string{}, verdict.Warnings...))
	o.Result.Set("safeToStop", verdict.SafeToStop)
	o.Result.Set("cancelsDecommission", verdict.CancelsDecommission)
	o.Result.Set("needsRecovery", verdict.NeedsRecovery)
	if verdict.Refusal != "" {
		return errors.New(term.Printable(verdict.Refusal))
	}
	printLines(cmd.OutOrStdout(), verdict.Warnings...)
	return nil
}

// errNoVerdict refuses a change through a node older than 0.9.0, which would make it without the safety checks.
var errNoVerdict = errors.New("failed to check the change: this node runs a release older than 0.9.0; " +
	"use the pontoon command of its release")

// checkNodes asks for the verdict on a change.
func checkNodes(ctx context.Context, a *cli.Conn, set *pontoonpb.SetNodeState) (*pontoonpb.NodeVerdict, error) {
	preview, err := a.Plan(ctx, &pontoonpb.PlanQuery{Suppose: set}, cli.WhileAlive{})
	if err != nil {
		return nil, err
	}
	if preview.Verdict == nil {
		return nil, errNoVerdict
	}
	return preview.Verdict, nil
}
