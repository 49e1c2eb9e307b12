package admincmd

import (
	"context"
	"fmt"
	"io"
	"maps"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newNodeLabelCommand() *cobra.Command {
	o := cli.ChangeOptions{Needs: cli.OperatorRole}
	cmd := &cobra.Command{
		Use:   "label NODE NAME=VALUE…",
		Short: "Change a node's labels without a restart",
		Long: `Set labels of a node, or remove those with an empty value. Its other labels stay. Replicas move if failure domains
or placement rules require it.

The labels survive restarts. A changed --node-labels replaces them, unless it has only gained labels.`,
		Example: `  pontoon node label n4 zone=b rack=r7
  pontoon node label n4 rack=              # remove a label`,
		Args:              cli.Expect(cobra.MinimumNArgs(2), nodeArg+", and at least one NAME=VALUE"),
		ValidArgsFunction: cli.FirstArg(o.NodeNames()),
		RunE: func(cmd *cobra.Command, args []string) error {
			changes := map[string]string{}
			for _, arg := range args[1:] {
				name, value, ok := strings.Cut(arg, "=")
				if !ok || name == "" {
					return cli.Usagef("invalid label %q: expected NAME=VALUE, or NAME= to remove it", arg)
				}
				changes[name] = value
			}
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				return labelNode(ctx, &o, cmd, a, args[0], changes)
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	return cmd
}

func labelNode(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, arg string, changes map[string]string) error {
	n, _, err := getStanding(ctx, a, arg)
	if err != nil {
		return err
	}
	set := &pontoonpb.SetNodeState{Node: n.Node.Id, Labels: changes}
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{Suppose: set})
	if err != nil {
		return err
	}
	now := newNodeView(a, n)
	then := nodeView{Labels: map[string]string{}}
	maps.Copy(then.Labels, now.Labels)
	maps.Copy(then.Labels, changes)
	maps.DeleteFunc(then.Labels, func(_, value string) bool { return value == "" })
	o.Result.Set("node", now.Name)
	o.Result.Set("labels", then.Labels)
	out := cmd.OutOrStdout()
	printLines(out, fmt.Sprintf("The labels of %s will be %s (currently %s).", now.Name, then.labelText(), now.labelText()))
	printLines(out, p.Says...)
	if ok, err := o.Agreed(cmd); !ok {
		return err
	}
	if _, err := a.NodeState(ctx, set); err != nil {
		return err
	}
	printLines(out, fmt.Sprintf("%s has the labels %s.", now.Name, then.labelText()))
	return nil
}

func printLines(w io.Writer, lines ...string) {
	for _, line := range lines {
		fmt.Fprintln(w, term.Printable(line))
	}
}
