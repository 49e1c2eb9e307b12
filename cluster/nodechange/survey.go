package nodechange

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/inventory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
)

// survey has every range and the placement group, each with only those replicas that can vote now.
type survey []*pontoonpb.RangeInfo

// takeSurvey asks the replicas themselves, because the placement leader notices a failure only after some seconds.
func (c *change) takeSurvey(ctx context.Context) (survey, error) {
	list, err := c.Cluster.RangeList(ctx, &pontoonpb.RangeListRequest{})
	if err != nil {
		return nil, err
	}
	placement, err := c.Cluster.RangeShow(ctx, &pontoonpb.RangeShowRequest{RangeId: uint64(ids.PlacementRange)})
	if err != nil {
		return nil, err
	}
	s := append(survey(list.Ranges), placement.Range)
	health := inventory.HealthOf(c.preview)
	for _, r := range s {
		r.Replicas = slices.DeleteFunc(r.Replicas, func(rep *pontoonpb.ReplicaStatus) bool {
			return !health.Works(ids.RangeID(r.GetRange().GetId()), ids.NodeID(rep.Node)) // it responds, but cannot vote
		})
	}
	return s, nil
}

// A healthy follower reaches its leader's commit index within catchUpTime. It is checked every lagPause.
const (
	catchUpTime = 3 * time.Second
	lagPause    = 500 * time.Millisecond
)

type replicaKey struct{ rangeID, node uint64 }

// dropLagging removes the replicas that do not soon have what was committed at the time of the survey, and returns their
// nodes. Such a replica responds, but cannot acknowledge a write, which is also why its node is not ready after a start.
func (c *change) dropLagging(ctx context.Context, s survey) (nodes []uint64, err error) {
	goals := s.lagging()
	for began := time.Now(); len(goals) > 0 && time.Since(began) < catchUpTime; {
		if !clock.Sleep(ctx, lagPause) {
			return nil, ctx.Err()
		}
		again, err := c.takeSurvey(ctx)
		if err != nil {
			return nil, err
		}
		goals = again.unmet(goals)
	}
	for _, r := range s {
		r.Replicas = slices.DeleteFunc(r.Replicas, func(rep *pontoonpb.ReplicaStatus) bool {
			_, lags := goals[replicaKey{r.GetRange().GetId(), rep.Node}]
			if lags && !slices.Contains(nodes, rep.Node) {
				nodes = append(nodes, rep.Node)
			}
			return lags
		})
	}
	return nodes, nil
}

// lagging returns the commit index of its range for each replica whose log does not reach it.
func (s survey) lagging() map[replicaKey]uint64 {
	goals := map[replicaKey]uint64{}
	for _, r := range s {
		var commit uint64
		for _, rep := range r.Replicas {
			commit = max(commit, rep.CommitIndex)
		}
		for _, rep := range r.Replicas {
			if rep.LastIndex < commit {
				goals[replicaKey{r.GetRange().GetId(), rep.Node}] = commit
			}
		}
	}
	return goals
}

// unmet returns the goals that are not reached yet, without the replicas that a merge or a move has removed.
func (s survey) unmet(goals map[replicaKey]uint64) map[replicaKey]uint64 {
	unmet := map[replicaKey]uint64{}
	for _, r := range s {
		for _, d := range r.GetRange().GetReplicas() {
			key := replicaKey{r.GetRange().GetId(), d.Node}
			reached := func(rep *pontoonpb.ReplicaStatus) bool { return rep.Node == d.Node && rep.LastIndex >= goals[key] }
			if goals[key] > 0 && !slices.ContainsFunc(r.Replicas, reached) {
				unmet[key] = goals[key]
			}
		}
	}
	return unmet
}

func (s survey) where(keep func(*pontoonpb.RangeInfo) bool) survey {
	return slices.DeleteFunc(slices.Clone(s), func(r *pontoonpb.RangeInfo) bool { return !keep(r) })
}

// lost returns the ranges that have no quorum if these nodes stop as well.
func (s survey) lost(away ...uint64) survey {
	return s.where(func(r *pontoonpb.RangeInfo) bool { return !hasQuorum(r, away...) })
}

// on returns the ranges that have a replica on one of the nodes.
func (s survey) on(nodes ...uint64) survey {
	named := func(d *pontoonpb.ReplicaDescriptor) bool { return slices.Contains(nodes, d.Node) }
	return s.where(func(r *pontoonpb.RangeInfo) bool { return slices.ContainsFunc(r.GetRange().GetReplicas(), named) })
}

// patience returns how long to wait for these ranges to get a quorum. One that is replacing a voter needs quorums of both
// the old and the new voters, but only briefly.
func (s survey) patience() time.Duration {
	leaving := func(d *pontoonpb.ReplicaDescriptor) bool { return d.Leaving }
	for _, r := range s {
		if slices.ContainsFunc(r.GetRange().GetReplicas(), leaving) {
			return settleTime
		}
	}
	return 0
}

// hasQuorum reports whether enough voters of a range respond, without those on the nodes that are away.
func hasQuorum(r *pontoonpb.RangeInfo, away ...uint64) bool {
	responds := map[ids.NodeID]bool{}
	for _, s := range r.GetReplicas() {
		responds[ids.NodeID(s.Node)] = !slices.Contains(away, s.Node)
	}
	d := wire.DescriptorFromProto(r.GetRange())
	spare, _ := balancer.Spare(d, func(n ids.NodeID) bool { return responds[n] })
	return spare >= 0
}

// Outage names those of the ranges in which too few replicas have responded. It is empty if all have a quorum.
func Outage(ranges []*pontoonpb.RangeInfo) string {
	lost := survey(ranges).lost()
	if len(lost) == 0 {
		return ""
	}
	return lost.noQuorum()
}

// noQuorum says that these ranges have no quorum, and lists the first few.
func (s survey) noQuorum() string {
	const most = 10
	var all []uint64
	for _, r := range s {
		all = append(all, r.GetRange().GetId())
	}
	slices.Sort(all)
	var listed []string
	for _, id := range all[:min(most, len(all))] {
		listed = append(listed, strconv.FormatUint(id, 10))
	}
	if len(all) > most {
		listed = append(listed, "…")
	}
	verb := "have"
	if len(all) == 1 {
		verb = "has"
	}
	return fmt.Sprintf("%s %s no quorum (%s)", humanize.Count(len(all), "range"), verb, strings.Join(listed, ", "))
}
