package admincmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newNodeDecommissionCommand() *cobra.Command {
	var (
		o           = cli.ChangeOptions{Needs: cli.OperatorRole}
		lost, force bool
	)
	cmd := &cobra.Command{
		Use:   "decommission NODE…",
		Short: "Move all replicas off nodes and remove them permanently",
		Long: `Move the replicas and audit files of one or more nodes to other nodes, then remove them. They cannot rejoin with
the same identity. Until a node's last replica has moved, pontoon node undrain cancels its removal.

Several nodes are checked together, and no replica moves from one of them to another. If a replica has nowhere to go,
nothing is changed, unless you pass --no-wait. If too few nodes would remain for the replicas that a rule or the
replicas setting asks for, nothing is changed, unless you pass --force.

If the nodes have failed permanently, use --lost to replace their replicas immediately from the other nodes.
This is rejected while a range with a replica on one of them has lost quorum; see pontoon range recover.`,
		Example: `  pontoon node decommission n2
  pontoon node decommission n7 n8 n9 --dry-run   # preview fault tolerance
  pontoon node decommission n2 --lost            # after a disk failure`,
		Args:              cli.Expect(cobra.MinimumNArgs(1), nodeArg),
		ValidArgsFunction: o.NodeNames(),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				r, err := newRemoval(ctx, a, cmd.OutOrStdout(), args)
				if err != nil {
					return err
				}
				o.Result.Set("nodes", r.nameList())
				switch {
				case len(r.nodes) == 0:
					return nil
				case lost:
					return r.declareLost(ctx, &o, cmd, force)
				}
				return r.decommission(ctx, &o, cmd, force)
			})
		},
	}
	o.RegisterWithResult(cmd, true)
	cmd.Flags().BoolVar(&lost, "lost", false, "the nodes have failed permanently: remove them without waiting for their replicas to move")
	cmd.Flags().BoolVar(&force, "force", false,
		"remove the nodes even if keys lose replicas or, with --lost, if ranges need them to regain quorum")
	return cmd
}

// removal has the nodes that a command removes, as they were when it began.
type removal struct {
	a     *cli.Conn
	out   io.Writer
	nodes []*pontoonpb.NodeStanding
	ids   []uint64
	// auditCopied has the nodes whose audit files a placement leader has confirmed to be copied.
	auditCopied map[uint64]bool
}

// newRemoval finds the nodes. It leaves out duplicates, and those that are removed already.
func newRemoval(ctx context.Context, a *cli.Conn, out io.Writer, args []string) (*removal, error) {
	r := &removal{a: a, out: out, auditCopied: map[uint64]bool{}}
	for _, arg := range args {
		n, _, err := getStanding(ctx, a, arg)
		switch {
		case err != nil:
			return nil, err
		case n.Node.State == pontoonpb.NodeState_NODE_GONE:
			printLines(out, a.NodeName(n.Node.Id)+" has already been removed from the cluster.")
		case !slices.Contains(r.ids, n.Node.Id):
			r.nodes, r.ids = append(r.nodes, n), append(r.ids, n.Node.Id)
		}
	}
	return r, nil
}

func (r *removal) names() string { return strings.Join(r.nameList(), ", ") }

func (r *removal) nameList() []string {
	names := make([]string, len(r.ids))
	for i, id := range r.ids {
		names[i] = r.a.NodeName(id)
	}
	return names
}

// pick returns the singular or the plural wording, by the number of nodes.
func (r *removal) pick(one, several string) string {
	if len(r.nodes) == 1 {
		return one
	}
	return several
}

// request asks for a state of all nodes.
func (r *removal) request(state pontoonpb.NodeState, force bool) *pontoonpb.SetNodeState {
	return &pontoonpb.SetNodeState{Node: r.ids[0], Others: r.ids[1:], State: state, Force: force}
}

func (r *removal) decommission(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, force bool) error {
	set := r.request(pontoonpb.NodeState_NODE_LEAVING, force)
	set.BestEffort = o.NoWait
	if verdict, err := changeNodes(ctx, o, cmd, r.a, set); verdict == nil {
		return err
	}
	if o.NoWait {
		printLines(r.out, fmt.Sprintf("Decommissioning continues in the background. Once %s has no replicas, it is removed and can be stopped.",
			r.pick(r.names(), "a node")))
		return nil
	}
	var replicas uint32
	for _, n := range r.nodes {
		replicas += n.Replicas
	}
	if err := o.Await(ctx, cmd, func(ctx context.Context) (cli.Stage, error) { return r.emptied(ctx, replicas) }); err != nil {
		return err
	}
	r.printRemoved(&o.Result)
	return nil
}

// printRemoved says whether the nodes' data is still needed. A node is removed without its audit files if it stays
// unreachable. A slow copy may lack the last records.
func (r *removal) printRemoved(result *cli.Result) {
	uncopied := []string{}
	for _, id := range r.ids {
		if !r.auditCopied[id] {
			uncopied = append(uncopied, r.a.NodeName(id))
		}
	}
	result.Set("keepAuditOf", uncopied)
	if len(uncopied) > 0 {
		printLines(r.out, r.names()+r.pick(" was", " were")+" removed from the cluster.",
			"Warning: keep the audit directory of "+strings.Join(uncopied, ", ")+": it may have the only copy. "+
				"A complete copy needs a node that responds quickly.")
		return
	}
	printLines(r.out, r.names()+r.pick(" was removed from the cluster. Its process exits, and you can delete its data.",
		" were removed from the cluster. Their processes exit, and you can delete their data."),
		"A node keeps up to 320 MiB of removed nodes' audit files. To keep more, archive the audit directory first.")
}

// emptied reports how many of the nodes' initial replicas have moved away, and then whether the placement leader has
// removed the nodes.
func (r *removal) emptied(ctx context.Context, first uint32) (cli.Stage, error) {
	p, err := r.a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return cli.Stage{}, err
	}
	left, removed := uint32(0), true
	for _, id := range r.ids {
		now := standingOf(p, id)
		if now.GetNode().GetState() < pontoonpb.NodeState_NODE_LEAVING {
			return cli.Stage{}, fmt.Errorf("decommissioning was cancelled: %s was returned to service", r.a.NodeName(id))
		}
		left += now.GetReplicas()
		if now.GetNode().GetState() != pontoonpb.NodeState_NODE_GONE {
			removed = false
		} else if slices.Contains(p.AuditCopied, id) {
			r.auditCopied[id] = true
		}
	}
	if left > 0 {
		return withProgress(leftOver(left, first, "replica", "to move"), p.Rebalancing), nil
	}
	if !removed {
		return cli.Stage{Share: 0.95, Text: "copying the audit log; see pontoon cluster status if this takes long"}, nil
	}
	return cli.Stage{Share: 1, Text: "all replicas moved", Done: true}, nil
}

// declareLost removes the nodes without waiting for their replicas to move.
func (r *removal) declareLost(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, force bool) error {
	verdict, err := changeNodes(ctx, o, cmd, r.a, r.request(pontoonpb.NodeState_NODE_GONE, force))
	if verdict == nil {
		return err
	}
	next := "Run pontoon cluster status to see when all ranges are fully replicated."
	if verdict.NeedsRecovery {
		next = "Run pontoon range recover to rebuild the ranges that lost quorum."
	}
	printLines(r.out, r.names()+r.pick(" was", " were")+" removed from the cluster. "+next)
	return nil
}
