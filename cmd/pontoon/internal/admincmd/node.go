package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/overview/nodestate"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/spf13/cobra"
)

func newNodeCommand() *cobra.Command {
	return cli.NewNoun(&cobra.Command{
		Use:   "node",
		Short: "List, label, drain and remove nodes",
		Long: `NODE is a node name, or a member ID as printed by etcdctl member list.

Drain a node before restarting it: its leaders move to other nodes, so clients are not disrupted. Decommission
a node to remove it permanently: its replicas move to other nodes first. To add a node, start it with
pontoon server --join.`,
		Example: `  pontoon node list
  pontoon node drain n2              # before a restart
  pontoon node undrain n2            # after the restart
  pontoon node decommission n2       # remove permanently`,
	}, newNodeListCommand(), newNodeShowCommand(), newNodeExplainCommand(),
		newNodeDrainCommand(), newNodeUndrainCommand(), withLinger(newNodeDecommissionCommand()),
		newNodeLabelCommand(), newNodeLogCommand())
}

const nodeArg = "a node name or ID (see pontoon node list)"

func newNodeListCommand() *cobra.Command {
	return cli.NewView(&cobra.Command{
		Use:   "list",
		Short: "List nodes with their state, leaders, replicas, disk usage and load",
		Long: `List nodes with their state, leaders, replicas, disk usage and load. A CPU of 100% is the time of one CPU. LATENCY is
how long the node takes to respond to most other nodes.`,
		Example: "  pontoon node list\n  pontoon node list --watch",
	}, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
		p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
		return newNodeTable(a, p), err
	})
}

func newNodeShowCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:               "show NODE",
		Short:             "Show a node's addresses, labels and operations in progress",
		Example:           "  pontoon node show n1",
		Args:              cli.OneArg(nodeArg),
		ValidArgsFunction: cli.FirstArg(o.NodeNames()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				n, p, err := getStanding(ctx, a, args[0])
				if err != nil {
					return nil, err
				}
				out := &nodeDetail{nodeView: newNodeView(a, n), UnderWay: []stepView{}}
				for _, s := range p.UnderWay {
					if s.Node == n.Node.Id || s.Remove == n.Node.Id {
						out.UnderWay = append(out.UnderWay, newStepView(a, s))
					}
				}
				return out, nil
			})
		},
	}
	o.Register(cmd)
	return cmd
}

func newNodeExplainCommand() *cobra.Command {
	var o cli.ViewOptions
	cmd := &cobra.Command{
		Use:               "explain NODE",
		Short:             "Explain a node's share of the load and its planned or blocked moves",
		Example:           "  pontoon node explain n1",
		Args:              cli.OneArg(nodeArg),
		ValidArgsFunction: cli.FirstArg(o.NodeNames()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.Show(cmd, func(ctx context.Context, a *cli.Conn) (cli.Answer, error) {
				id, err := a.NodeNamed(ctx, args[0])
				if err != nil {
					return nil, err
				}
				p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{Node: id})
				return &cli.Lines{Lines: p.GetLines()}, err
			})
		},
	}
	o.Register(cmd)
	return cmd
}

// getStanding finds a node and returns placement's view of it, together with the plan.
func getStanding(ctx context.Context, a *cli.Conn, arg string) (*pontoonpb.NodeStanding, *pontoonpb.PlanReply, error) {
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return nil, nil, err
	}
	id, err := a.NodeNamed(ctx, arg)
	if err != nil {
		return nil, nil, err
	}
	if n := standingOf(p, id); n != nil {
		return n, p, nil
	}
	return nil, nil, fmt.Errorf("node %s has not registered with the placement service yet; retry shortly", arg)
}

func standingOf(p *pontoonpb.PlanReply, id uint64) *pontoonpb.NodeStanding {
	i := slices.IndexFunc(p.GetNodes(), func(n *pontoonpb.NodeStanding) bool { return n.GetNode().GetId() == id })
	if i < 0 {
		return nil
	}
	return p.Nodes[i]
}

// nodeView is a node as it is printed.
type nodeView struct {
	ID            string            `json:"id"` // hexadecimal, as etcdctl prints it
	Name          string            `json:"name"`
	State         string            `json:"state"`  // the state that the operator has requested
	Status        string            `json:"status"` // the state as tables print it
	Live          bool              `json:"live"`
	SilentMillis  int64             `json:"silentMillis,omitempty"`
	Reported      bool              `json:"reported"` // if not, leaders, disk and load are unknown
	Leaders       uint32            `json:"leaders"`
	Replicas      uint32            `json:"replicas"`
	Bytes         uint64            `json:"bytes"` // of its replicas
	CapacityBytes uint64            `json:"capacityBytes"`
	FreeBytes     uint64            `json:"freeBytes"`
	Writes        float64           `json:"writesPerSecond"`
	Reads         float64           `json:"readsPerSecond"`
	CPUs          float64           `json:"usedCPUs,omitempty"`       // CPU seconds per second
	Latency       float64           `json:"latencySeconds,omitempty"` // of its responses to other nodes
	Slow          string            `json:"slow,omitempty"`           // why it counts as slow
	Labels        map[string]string `json:"labels,omitempty"`
	PeerURLs      []string          `json:"peerURLs,omitempty"`
	ClientURLs    []string          `json:"clientURLs,omitempty"`
}

var nodeStates = map[pontoonpb.NodeState]string{
	pontoonpb.NodeState_NODE_UP: "up", pontoonpb.NodeState_NODE_DRAINING: "draining",
	pontoonpb.NodeState_NODE_LEAVING: "leaving", pontoonpb.NodeState_NODE_GONE: "gone",
}

func newNodeView(a *cli.Conn, n *pontoonpb.NodeStanding) nodeView {
	r := n.GetNode()
	v := nodeView{
		ID: fmt.Sprintf("%x", r.GetId()), Name: a.NodeName(r.GetId()), State: nodeStates[r.GetState()], Live: n.Live, SilentMillis: n.SilentMs,
		CPUs: n.UsedCpus, Latency: micros(n.ResponseUs).Seconds(), Slow: n.Slow,
		Reported: n.CapacityBytes > 0, Leaders: n.Leaders, Replicas: n.Replicas, Bytes: n.Bytes, CapacityBytes: n.CapacityBytes, FreeBytes: n.FreeBytes,
		Writes: n.Writes, Reads: n.Reads, Labels: r.GetLabels(), PeerURLs: r.GetPeerUrls(), ClientURLs: r.GetClientUrls(),
	}
	v.Status = v.withSlowness(nodestate.Of(r.GetState(), n.Live, n.Leaders))
	return v
}

// withSlowness adds to a state in words that the node is slow, if it is.
func (n *nodeView) withSlowness(state string) string {
	if n.Slow == "" || !n.Live {
		return state
	}
	return strings.TrimPrefix(state+", slow", "up, ")
}

// cpuText returns the CPU time that the node uses, where 100% is one CPU.
func (n *nodeView) cpuText() string {
	if !n.Live || n.CPUs == 0 { // a placement leader of 0.9.0 does not tell
		return "-"
	}
	return fmt.Sprintf("%.0f%%", 100*n.CPUs)
}

func (n *nodeView) latencyText() string {
	if !n.Live || n.Latency == 0 {
		return "-"
	}
	return humanize.Latency(time.Duration(n.Latency * float64(time.Second)))
}

// liveText says whether other nodes hear the node, or how long it has been silent.
func (n *nodeView) liveText() string {
	silent := time.Duration(n.SilentMillis) * time.Millisecond
	switch {
	case n.Live:
		return "yes"
	case silent < time.Second: // it was heard a moment ago, or never
		return "no"
	case !n.Reported: // the placement leader measures silence only since its election
		return "no, unreachable for " + humanize.Duration(silent) + " or longer"
	}
	return "no, unreachable for " + humanize.Duration(silent)
}

// told returns a figure from the node's reports, or "-" if there are no reports.
func (n *nodeView) told(figure string) string {
	if !n.Reported {
		return "-"
	}
	return figure
}

// rate returns requests per second. A silent node has none, whatever it has reported last.
func (n *nodeView) rate(perSecond float64) string {
	if !n.Live {
		return "-"
	}
	return n.told(humanize.Rate(perSecond))
}

func (n *nodeView) diskText() string {
	if !n.Reported {
		return "-"
	}
	used := n.CapacityBytes - min(n.FreeBytes, n.CapacityBytes)
	return fmt.Sprintf("%.0f%% of %s", 100*float64(used)/float64(n.CapacityBytes), humanize.Bytes(n.CapacityBytes))
}

func (n *nodeView) labelText() string {
	var parts []string
	for k, v := range n.Labels {
		parts = append(parts, k+"="+v)
	}
	slices.Sort(parts)
	return cli.OrNone(strings.Join(parts, ","))
}

// nodeTable is the output of node list.
type nodeTable struct {
	Nodes []nodeView `json:"nodes"`
}

func newNodeTable(a *cli.Conn, p *pontoonpb.PlanReply) *nodeTable {
	out := &nodeTable{Nodes: []nodeView{}}
	for _, n := range p.GetNodes() {
		out.Nodes = append(out.Nodes, newNodeView(a, n))
	}
	slices.SortFunc(out.Nodes, func(x, y nodeView) int { return strings.Compare(x.Name, y.Name) })
	return out
}

// Warnings names the nodes whose reports a new placement leader does not have yet. The sizes of ranges come
// from these reports.
func (l *nodeTable) Warnings() []string {
	var missing []string
	for _, n := range l.Nodes {
		if n.Live && !n.Reported {
			missing = append(missing, n.Name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the placement leader changed and has no reports from %s yet: leader counts are incomplete", strings.Join(missing, ", "))}
}

func (l *nodeTable) Print(w io.Writer, wide bool) error {
	t := term.NewTable(w, wide, []string{"NODE", "STATE", "LIVE", "LEADERS", "REPLICAS", "DATA", "DISK", "WRITES/S", "READS/S", "CPU", "LATENCY"},
		"ID", "LABELS", "CLIENTS", "PEERS")
	t.Spare = []string{"DATA", "REPLICAS", "READS/S", "CPU", "LATENCY"}
	for _, n := range l.Nodes {
		if n.State == nodeStates[pontoonpb.NodeState_NODE_GONE] && !wide {
			continue // a removed node never returns
		}
		t.Row(n.Name, n.Status, n.liveText(), n.told(fmt.Sprint(n.Leaders)), n.Replicas, humanize.Bytes(n.Bytes), n.diskText(),
			n.rate(n.Writes), n.rate(n.Reads), n.cpuText(), n.latencyText(),
			n.ID, n.labelText(), cli.OrNone(strings.Join(n.ClientURLs, ",")), cli.OrNone(strings.Join(n.PeerURLs, ",")))
	}
	return t.End()
}

// nodeDetail is the output of node show.
type nodeDetail struct {
	nodeView
	UnderWay []stepView `json:"underWay"`
}

func (n *nodeDetail) Print(w io.Writer, wide bool) error {
	err := term.Facts(w,
		"Node", n.Name+", ID "+n.ID,
		"State", n.Status,
		"Live", n.liveText(),
		"Ranges", fmt.Sprintf("leads %s, has %s (%s)", n.told(fmt.Sprint(n.Leaders)), humanize.Count(n.Replicas, "replica"), humanize.Bytes(n.Bytes)),
		"Disk", n.diskText(),
		"Load", fmt.Sprintf("%s writes/s, %s reads/s", n.rate(n.Writes), n.rate(n.Reads)),
		"CPU", n.cpuText(),
		"Latency", cmp.Or(n.Slow, n.latencyText()),
		"Labels", n.labelText(),
		"Clients", cli.OrNone(strings.Join(n.ClientURLs, ", ")),
		"Peers", cli.OrNone(strings.Join(n.PeerURLs, ", ")))
	if err != nil || len(n.UnderWay) == 0 {
		return err
	}
	fmt.Fprintln(w)
	return printSteps(w, wide, n.UnderWay, true)
}

func newNodeDrainCommand() *cobra.Command {
	o := cli.ChangeOptions{Needs: cli.OperatorRole}
	cmd := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move all leaders off a node before a restart",
		Long: `Move all leaders off a node and stop assigning new ones to it, so that it can be stopped without disrupting
clients. Its replicas stay in place and up to date. Run pontoon node undrain to return it to service.

If stopping the node would cost any range its quorum, or if it could not rejoin, as with an expired certificate,
nothing is changed and the exit code is 1. The same holds for a node that is being decommissioned.`,
		Example:           "  pontoon node drain n2\n  pontoon node drain n2 --dry-run     # preview the effect on fault tolerance",
		Args:              cli.OneArg(nodeArg),
		ValidArgsFunction: cli.FirstArg(o.NodeNames()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				n, _, err := getStanding(ctx, a, args[0])
				if err != nil {
					return err
				}
				o.Result.Set("node", a.NodeName(n.Node.Id))
				return drain(ctx, &o, cmd, a, n)
			})
		},
	}
	o.RegisterWithResult(cmd, true)
	return cmd
}

func drain(ctx context.Context, o *cli.ChangeOptions, cmd *cobra.Command, a *cli.Conn, n *pontoonpb.NodeStanding) error {
	// With --no-wait, the command does not promise that the node may be stopped.
	set := &pontoonpb.SetNodeState{Node: n.Node.Id, State: pontoonpb.NodeState_NODE_DRAINING, BestEffort: o.NoWait}
	if verdict, err := changeNodes(ctx, o, cmd, a, set); verdict == nil || o.NoWait {
		return err
	}
	var verdict *pontoonpb.NodeVerdict
	err := o.Await(ctx, cmd, func(ctx context.Context) (cli.Stage, error) {
		stage, err := drained(ctx, a, n)
		if err != nil || !stage.Done {
			return stage, err
		}
		if verdict, err = checkNodes(ctx, a, set); err != nil { // other nodes may have stopped meanwhile
			return cli.Stage{}, err
		}
		if verdict.Refusal == "" && !verdict.SafeToStop {
			return leftOver(max(verdict.Leaders, 1), n.Leaders, "range", "to transfer"), nil
		}
		return stage, nil
	})
	if err != nil {
		return err
	}
	if verdict.SafeToStop {
		fmt.Fprintf(cmd.OutOrStdout(), "%s is drained and safe to stop. Run pontoon node undrain %[1]s to return it to service.\n",
			a.NodeName(n.Node.Id))
	}
	return conclude(o, cmd, verdict)
}

// drained returns how many of its leaderships a node has transferred, by the reports that placement has. That is cheaper
// to poll than a verdict. was is the node's state at the beginning.
func drained(ctx context.Context, a *cli.Conn, was *pontoonpb.NodeStanding) (cli.Stage, error) {
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return cli.Stage{}, err
	}
	now := standingOf(p, was.Node.Id)
	if now.GetNode().GetState() == pontoonpb.NodeState_NODE_UP {
		return cli.Stage{}, fmt.Errorf("the drain was canceled: %s was returned to service", a.NodeName(was.Node.Id))
	}
	if now.GetLeaders() > 0 {
		return leftOver(now.GetLeaders(), was.Leaders, "range", "to transfer"), nil
	}
	return cli.Stage{Share: 1, Text: "all leaders transferred", Done: true}, nil
}

// leftOver returns the progress of unfinished work, of which left items remain.
func leftOver(left, of uint32, one, what string) cli.Stage {
	return cli.Stage{Share: 0.9 * (1 - float64(left)/float64(max(of, left))), Text: humanize.Count(left, one) + " " + what}
}

func newNodeUndrainCommand() *cobra.Command {
	o := cli.ChangeOptions{Needs: cli.OperatorRole}
	cmd := &cobra.Command{
		Use:               "undrain NODE",
		Short:             "Return a drained or decommissioning node to service",
		Example:           "  pontoon node undrain n2",
		Args:              cli.OneArg(nodeArg),
		ValidArgsFunction: cli.FirstArg(o.NodeNames()),
		RunE: func(cmd *cobra.Command, args []string) error {
			return o.WithConn(cmd.Context(), func(ctx context.Context, a *cli.Conn) error {
				n, _, err := getStanding(ctx, a, args[0])
				if err != nil {
					return err
				}
				out, name := cmd.OutOrStdout(), a.NodeName(n.Node.Id)
				o.Result.Set("node", name)
				if n.Node.State == pontoonpb.NodeState_NODE_UP {
					if n.Live {
						fmt.Fprintf(out, "%s is already in service.\n", name)
					} else {
						fmt.Fprintf(out, "%s is not drained, but it is unreachable. Check that it is running.\n", name)
					}
					return nil
				}
				set := &pontoonpb.SetNodeState{Node: n.Node.Id, State: pontoonpb.NodeState_NODE_UP}
				if verdict, err := changeNodes(ctx, &o, cmd, a, set); verdict == nil {
					return err
				}
				if n.Live {
					fmt.Fprintf(out, "%s is back in service.\n", name)
				} else {
					fmt.Fprintf(out, "%s is undrained, but it is unreachable. It returns to service when it reconnects.\n", name)
				}
				return nil
			})
		},
	}
	o.RegisterWithResult(cmd, false)
	return cmd
}
