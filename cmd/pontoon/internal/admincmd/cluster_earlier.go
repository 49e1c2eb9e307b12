package admincmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/term"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// earlierCluster is admin.cluster for a cluster whose release does not make overviews. It collects the
// state from all sources. If one of them fails, the result names it as a problem, because this command is
// needed most when something is broken.
func earlierCluster(ctx context.Context, a *cli.Conn) (*clusterView, error) {
	st, err := a.Maintenance.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return nil, err
	}
	v := &clusterView{
		ClusterID: fmt.Sprintf("%x", st.Header.GetClusterId()), Revision: st.Header.GetRevision(),
		Alarms: []string{}, UnderWay: []stepView{}, Problems: []string{},
	}
	if err := a.LearnNames(ctx); err != nil {
		v.problem("failed to list nodes: %s", cli.Plain(err))
	}
	v.Nodes, v.Sequencer = len(a.Names), a.NodeName(st.Leader)
	if st.Leader == 0 {
		v.problem("no sequencer is available: writes are blocked")
	}
	alarms, err := a.Maintenance.Alarm(ctx, &pb.AlarmRequest{})
	if err != nil {
		v.problem("failed to list alarms: %s", cli.Plain(err))
	}
	for _, m := range alarms.GetAlarms() {
		v.Alarms = append(v.Alarms, fmt.Sprintf("%v on %s", m.Alarm, a.NodeName(m.MemberID)))
		v.problem("alarm %v on %s", m.Alarm, a.NodeName(m.MemberID))
	}
	target := v.lookAtPlan(ctx, a)
	v.lookAtRanges(ctx, a, target)
	return v, nil
}

func (v *clusterView) problem(format string, args ...any) {
	v.Problems = append(v.Problems, fmt.Sprintf(format, args...))
}

// lookAtPlan adds what placement knows. It returns how many replicas a range should have.
func (v *clusterView) lookAtPlan(ctx context.Context, a *cli.Conn) (target int) {
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if status.Code(err) == codes.Unimplemented {
		return 0
	}
	if err != nil {
		v.problem("failed to reach the placement service: %s", cli.Plain(err))
		return 0
	}
	live, able := 0, 0
	v.Nodes = 0
	for _, n := range p.Nodes {
		if n.GetNode().GetState() == pontoonpb.NodeState_NODE_GONE {
			continue
		}
		v.Nodes++
		if n.GetNode().GetState() != pontoonpb.NodeState_NODE_LEAVING {
			able++
		}
		if n.GetNode().GetState() == pontoonpb.NodeState_NODE_DRAINING {
			name := a.NodeName(n.GetNode().GetId())
			v.problem(
				"node %s is drained; run pontoon node undrain %s to return it to service",
				name,
				name,
			)
		}
		if n.Live {
			live++
		} else {
			view := newNodeView(a, n)
			v.problem("node %s is down%s", view.Name, strings.TrimPrefix(view.liveText(), "no"))
			v.silent = append(v.silent, view.Name)
		}
	}
	v.Live, v.Tolerance, v.Jobs = &live, &p.Tolerance, len(p.Jobs)
	for _, s := range p.UnderWay {
		v.UnderWay = append(v.UnderWay, newStepView(a, s))
	}
	set, err := getBalanceSettings(ctx, a)
	if err != nil {
		v.problem("failed to read settings: %s", cli.Plain(err))
	} else {
		v.Paused = replication{set: set}.table().Paused
	}
	target = 3
	if n, err := strconv.Atoi(set.text(&balanceSettings[0])); err == nil {
		target = n
	}
	target = min(target, able)
	target -= (target + 1) % 2 // an even number survives no more failures than the odd number below it
	v.small = target < 3
	if p.Tolerance == 0 && !v.small {
		v.problem("no fault tolerance left: another node failure would lose quorum")
	}
	return target
}

// lookAtRanges adds the problems of ranges.
func (v *clusterView) lookAtRanges(ctx context.Context, a *cli.Conn, target int) {
	list, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{})
	if err != nil {
		v.problem("failed to list ranges: %s", cli.Plain(err))
		return
	}
	n := len(list.Ranges)
	v.Ranges = &n
	for _, e := range list.Errors {
		if !slices.ContainsFunc(
			v.silent,
			func(name string) bool { return strings.HasPrefix(e, "node "+name+" ") },
		) {
			v.problem("%s", e)
		}
	}
	var leaderless, lost, thin []uint64
	for _, r := range list.Ranges {
		if r.Leader == 0 {
			leaderless = append(leaderless, r.Range.Id)
		}
		answered := map[uint64]bool{}
		for _, p := range r.Replicas {
			answered[p.Node] = true
		}
		voters, there := 0, 0
		for _, d := range r.Range.Replicas {
			if !d.Learner && !d.Leaving {
				voters++
				if answered[d.Node] {
					there++
				}
			}
		}
		switch {
		case !hasMajority(r):
			lost = append(lost, r.Range.Id)
		case there < max(voters, target):
			thin = append(thin, r.Range.Id)
		}
	}
	if len(leaderless) > 0 {
		v.problem("%s without a leader: %s", humanize.Count(len(leaderless), "range"), someIDs(leaderless))
	}
	if len(lost) > 0 {
		v.problem("%s, and cannot accept writes: %s; restart the unreachable nodes, or save the remaining data with pontoon salvage", noMajority(lost), someIDs(lost))
	}
	if len(thin) > 0 {
		v.problem("%s under-replicated: %s", humanize.Count(len(thin), "range"), someIDs(thin))
	}
}

// someIDs lists the first few ids.
func someIDs(all []uint64) string {
	const most = 10
	var parts []string
	for _, id := range all[:min(most, len(all))] {
		parts = append(parts, strconv.FormatUint(id, 10))
	}
	if len(all) > most {
		parts = append(parts, "…")
	}
	return strings.Join(parts, ", ")
}

// printEarlier prints what earlierCluster has found.
func (v *clusterView) printEarlier(w io.Writer, wide bool) error {
	nodes, ranges, tolerance := fmt.Sprint(v.Nodes), "unknown", "unknown"
	if v.Live != nil {
		nodes = fmt.Sprintf("%d, %d live", v.Nodes, *v.Live)
	}
	if v.Ranges != nil {
		ranges = fmt.Sprint(*v.Ranges)
	}
	if v.Tolerance != nil {
		tolerance = humanize.Count(*v.Tolerance, "node failure")
	}
	list := func(all []string) string {
		switch {
		case all == nil:
			return "unknown"
		case len(all) == 0:
			return "none"
		}
		return strings.Join(all, ", ")
	}
	err := term.Facts(w,
		"Cluster", fmt.Sprintf("%s, at revision %d", v.ClusterID, v.Revision),
		"Sequencer", v.Sequencer,
		"Nodes", nodes,
		"Ranges", ranges,
		"Tolerates", tolerance,
		"Alarms", list(v.Alarms),
		"In flight", humanize.Count(len(v.UnderWay), "step")+", "+humanize.Count(v.Jobs, "job"),
		"Paused", list(v.Paused))
	if err != nil {
		return err
	}
	if len(v.UnderWay) > 0 {
		fmt.Fprintln(w)
		shown := v.UnderWay
		if !wide {
			shown = shown[:min(stepsShown, len(shown))]
		}
		if err := printSteps(w, wide, shown, true); err != nil {
			return err
		}
	}
	fmt.Fprintln(w)
	switch {
	case len(v.Problems) > 0:
	case len(v.Paused) > 0: // an operator has paused them, and may have forgotten it
		fmt.Fprintln(
			w,
			"No problems, but some schedulers are paused; run pontoon balance resume to resume them.",
		)
	case v.small:
		fmt.Fprintln(w, "No problems, but the cluster cannot tolerate a node failure: that requires three nodes and three replicas.")
	default:
		fmt.Fprintln(w, "All is well.")
	}
	for _, p := range v.Problems {
		fmt.Fprintf(w, "PROBLEM  %s\n", p)
	}
	return nil
}
