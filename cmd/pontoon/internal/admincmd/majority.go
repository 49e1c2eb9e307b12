package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/cmd/pontoon/internal/cli"
	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// survey has the replicas that answer, for every range and the placement group. Nodes may be down already,
// and this decides whether ranges lose their majority when one more node stops.
type survey struct {
	ranges   []*pontoonpb.RangeInfo
	silent   []uint64 // nodes that should answer, but do not
	draining []uint64 // nodes that are drained and still run
}

func takeSurvey(ctx context.Context, a *cli.Conn) (*survey, error) {
	p, err := a.QueryPlan(ctx, &pontoonpb.PlanQuery{})
	if err != nil {
		return nil, err
	}
	list, err := a.RangeList(ctx, &pontoonpb.RangeListRequest{})
	if err != nil {
		return nil, err
	}
	s := &survey{ranges: list.Ranges}
	health := inventory.HealthOf(p)
	for _, r := range s.ranges {
		r.Replicas = slices.DeleteFunc(r.Replicas, func(rep *pontoonpb.ReplicaStatus) bool {
			return health.Failed(ids.RangeID(r.GetRange().GetId()), ids.NodeID(rep.Node)) // it responds, but cannot vote
		})
	}
	for _, n := range p.Nodes {
		id, state := n.GetNode().GetId(), n.GetNode().GetState()
		switch {
		case !n.Live && state != pontoonpb.NodeState_NODE_GONE:
			s.silent = append(s.silent, id)
		case state == pontoonpb.NodeState_NODE_DRAINING:
			s.draining = append(s.draining, id)
		}
	}
	placement, err := a.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: uint64(ids.PlacementRange)})
	if status.Code(err) == codes.NotFound {
		return s, nil
	}
	if err != nil {
		return nil, err
	}
	info := placement.GetRange()
	responses := info.GetReplicas()
	info.Replicas = nil // placement knows best which of its nodes are live
	for _, d := range info.GetRange().GetReplicas() {
		if health.Works(ids.PlacementRange, ids.NodeID(d.Node)) {
			rep := &pontoonpb.ReplicaStatus{Node: d.Node, Replica: d.Replica}
			if i := slices.IndexFunc(responses, func(r *pontoonpb.ReplicaStatus) bool { return r.Node == d.Node }); i >= 0 {
				rep = responses[i]
			}
			info.Replicas = append(info.Replicas, rep)
		}
	}
	s.ranges = append(s.ranges, info)
	return s, nil
}

// A healthy follower reaches its leader's commit index within lagChecks checks, which are lagPause apart.
const (
	lagChecks = 6
	lagPause  = 500 * time.Millisecond
)

// dropLagging removes the replicas that do not soon have what was committed at the time of the survey, and returns their
// nodes. Such a replica responds, but cannot acknowledge a write, which is also why its node is not ready after a start.
func (s *survey) dropLagging(ctx context.Context, a *cli.Conn) (nodes []uint64, err error) {
	type replica struct{ rangeID, node uint64 }
	goals := map[replica]uint64{}
	for _, r := range s.ranges {
		var commit uint64
		for _, rep := range r.Replicas {
			commit = max(commit, rep.CommitIndex)
		}
		for _, rep := range r.Replicas {
			if rep.LastIndex < commit {
				goals[replica{r.GetRange().GetId(), rep.Node}] = commit
			}
		}
	}
	for check := 0; len(goals) > 0 && check < lagChecks && clock.Sleep(ctx, lagPause); check++ {
		again, err := takeSurvey(ctx, a)
		if err != nil {
			return nil, err
		}
		unmet := map[replica]uint64{} // without the replicas that a merge or a move has removed
		for _, r := range again.ranges {
			for _, d := range r.GetRange().GetReplicas() {
				key := replica{r.GetRange().GetId(), d.Node}
				reached := func(rep *pontoonpb.ReplicaStatus) bool { return rep.Node == d.Node && rep.LastIndex >= goals[key] }
				if goals[key] > 0 && !slices.ContainsFunc(r.Replicas, reached) {
					unmet[key] = goals[key]
				}
			}
		}
		goals = unmet
	}
	for _, r := range s.ranges {
		r.Replicas = slices.DeleteFunc(r.Replicas, func(rep *pontoonpb.ReplicaStatus) bool {
			_, lags := goals[replica{r.GetRange().GetId(), rep.Node}]
			if lags && !slices.Contains(nodes, rep.Node) {
				nodes = append(nodes, rep.Node)
			}
			return lags
		})
	}
	return nodes, ctx.Err()
}

// lost returns the ranges that have no majority if these nodes stop as well.
func (s *survey) lost(away ...uint64) (out []uint64) {
	for _, r := range s.ranges {
		if !hasMajority(r, away...) {
			out = append(out, r.GetRange().GetId())
		}
	}
	slices.Sort(out)
	return out
}

// takenAway returns the ranges that lose their majority when a node stops, except those that had none before.
func (s *survey) takenAway(node uint64, before []uint64) []uint64 {
	return slices.DeleteFunc(s.needing(node), func(r uint64) bool { return slices.Contains(before, r) })
}

// needing returns the ranges that have a replica on a node, and no majority without it.
func (s *survey) needing(node uint64) (out []uint64) {
	for _, r := range s.ranges {
		if _, has := wire.DescriptorFromProto(r.GetRange()).On(ids.NodeID(node)); has && !hasMajority(r, node) {
			out = append(out, r.GetRange().GetId())
		}
	}
	slices.Sort(out)
	return out
}

// hasMajority reports whether enough voters of a range answer, without those on the nodes that are away.
func hasMajority(r *pontoonpb.RangeInfo, away ...uint64) bool {
	answers := map[ids.NodeID]bool{}
	for _, s := range r.GetReplicas() {
		answers[ids.NodeID(s.Node)] = !slices.Contains(away, s.Node)
	}
	d := wire.DescriptorFromProto(r.GetRange())
	spare, _ := balancer.Spare(d, func(n ids.NodeID) bool { return answers[n] })
	return spare >= 0
}

// mayStop returns an error if ranges lose their majority when a node stops now. The error names them. The
// note warns against stopping other drained nodes at the same time.
func mayStop(ctx context.Context, a *cli.Conn, node uint64) (note string, err error) {
	s, err := takeSurvey(ctx, a)
	if err != nil {
		return "", err
	}
	before := s.lost()
	lagging, err := s.dropLagging(ctx, a)
	if err != nil {
		return "", err
	}
	names := func(nodes []uint64) string {
		out := make([]string, len(nodes))
		for i, n := range nodes {
			out[i] = a.NodeName(n)
		}
		slices.Sort(out)
		return strings.Join(out, ", ")
	}
	if lost := s.takenAway(node, before); len(lost) > 0 {
		text := fmt.Sprintf("cannot stop %s safely: without it, %s (%s)", a.NodeName(node), noMajority(lost), someIDs(lost))
		if others := slices.DeleteFunc(s.silent, func(n uint64) bool { return n == node }); len(others) > 0 {
			text += "; restart these nodes first: " + names(others)
		}
		if len(lagging) > 0 {
			text += "; wait until these nodes have caught up: " + names(lagging)
		}
		return "", errors.New(text)
	}
	others := slices.DeleteFunc(s.draining, func(n uint64) bool { return n == node })
	if together := s.lost(append(others, node)...); len(together) > len(s.lost()) {
		note = fmt.Sprintf("Do not stop it at the same time as %s (also drained): without them, %s.", names(others), noMajority(together))
	}
	return note, nil
}

// mayRestart is mayStop, but also fails if the node would not come back.
func mayRestart(ctx context.Context, a *cli.Conn, node uint64) (note string, err error) {
	if note, err = mayStop(ctx, a, node); err != nil {
		return "", err
	}
	o, err := a.Overview(ctx, &pontoonpb.OverviewRequest{})
	switch {
	case err != nil:
		return "", err
	case o.Leader == 0:
		return "", errors.New("failed to read the problems of the nodes from the placement leader; see pontoon cluster status")
	}
	for _, n := range o.Nodes {
		reporter := n.GetStanding().GetNode().GetId()
		for _, p := range n.Problems {
			if of := cmp.Or(p.Node, reporter); p.BlocksPeers || p.BlocksRestart && of == node {
				return "", fmt.Errorf("cannot restart %s safely: %s: %s; %s", a.NodeName(node), a.NodeName(of), p.Text, p.Remedy)
			}
		}
	}
	return note, nil
}

func noMajority(ranges []uint64) string {
	if len(ranges) == 1 {
		return "1 range has no quorum"
	}
	return humanize.Count(len(ranges), "range") + " have no quorum"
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
