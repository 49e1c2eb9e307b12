package control

import (
	"fmt"
	"slices"

	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/placement/balancer"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// jobsMax limits the jobs of a cluster, including pins.
const jobsMax = 10_000

// checkJob returns an error if a job is rejected, and otherwise a reply that warns if rebalancing would later undo its
// result. A command and its preview both call it, so they fail alike.
func (s *Service) checkJob(j catalog.Job) (*pontoonpb.PlanReply, error) {
	if !s.replica.Leads() {
		return nil, s.replica.NotLeader()
	}
	jobs := s.replica.Catalog().Jobs()
	if len(jobs) >= jobsMax {
		return nil, refused("the cluster has %d jobs and pins: wait for some to end, or use pontoon job cancel", len(jobs))
	}
	c := s.cluster()
	undone, err := checkJob(c, j)
	reply := &pontoonpb.PlanReply{MayPin: true} // without it, a node of 0.9.0 would start no job
	if undone != "" {
		reply.Says = []string{"Warning: this will be undone, because " + undone + "."}
	}
	if err == nil && j.Kind == catalog.JobMerge {
		reply.Says = append(reply.Says, pinsEndedBy(rangeOf(c, j.Other).Desc, jobs, s.cfg.Wall.Now())...)
	}
	return reply, err
}

func refused(format string, args ...any) error {
	return status.Errorf(codes.FailedPrecondition, "pontoon: "+format, args...)
}

// checkJob returns an error if a job cannot be executed. Otherwise it returns why the planner would undo its result, or
// "".
func checkJob(c *balancer.Cluster, j catalog.Job) (undone string, err error) {
	if j.Kind == catalog.JobScatter || j.Kind == catalog.JobKeepSplit {
		return "", nil
	}
	r, other := rangeOf(c, j.Range), rangeOf(c, j.Other)
	if r == nil || j.Kind == catalog.JobMerge && other == nil {
		return "", status.Error(codes.Unavailable, "pontoon: the range has just been split or merged: retry")
	}
	if j.Kind == catalog.JobMerge {
		return checkMerge(c, r, other)
	}
	n := nodeOf(c, j.To)
	switch {
	case n == nil || n.State == balancer.Gone:
		return "", refused("node %v is not a member: see pontoon node list", j.To)
	case !n.Live:
		return "", refused("node %v is unreachable: start it, or choose another node", j.To)
	case j.Kind == catalog.JobMove:
		return checkMove(c, r, j.From, n)
	}
	return whyNotLead(c, r, n), nil
}

func checkMove(c *balancer.Cluster, r *balancer.Range, from ids.NodeID, to *balancer.Node) (undone string, err error) {
	switch rule := c.Settings.Rules.Of(r.Desc); {
	case to.State == balancer.Leaving:
		return "", refused("node %v is being decommissioned: choose another node", to.ID)
	case shortOfSpace(c, to):
		return "", refused("node %v is short of disk space: free some, or choose another node", to.ID)
	case missingFor(c, r, to) > 0:
		return "", refused("range %d does not fit on node %v: free %s more disk space, or choose another node",
			r.Desc.ID, to.ID, humanize.Bytes(missingFor(c, r, to)))
	case ids.IsLearner(to.Labels):
		return "", refused("node %v is a learner: promote it first, or choose another node", to.ID)
	case rule != nil && !rule.Allows(to.Labels):
		return "", refused("the placement rule for %v does not allow replicas on node %v: choose another node, or change the rule",
			rule, to.ID)
	case c.Settings.Rules.Excludes(r.Desc, to.Labels):
		return "", refused("a placement rule for some keys of range %d does not allow replicas on node %v: "+
			"choose another node, or wait until the range is split", r.Desc.ID, to.ID)
	}
	d := *r.Desc
	d.Replicas = slices.DeleteFunc(slices.Clone(d.Replicas), func(rep ids.ReplicaDesc) bool {
		return rep.Node == from || rep.Learner || rep.Leaving
	})
	d.Replicas = append(d.Replicas, ids.ReplicaDesc{Node: to.ID, Replica: r.Desc.NewReplica()})
	moved := balancer.Range{Desc: &d, Leader: to.ID, Bytes: r.Bytes, CaughtUp: votersOf(&d), Pinned: true}
	then := *c
	then.Ranges, then.Settings.Paused = []balancer.Range{moved}, nil // a pause only delays the undoing
	_, steps := balancer.Forecast(&then)
	for _, s := range steps {
		switch {
		case s.Scheduler == balancer.Spread:
			return "the spread scheduler keeps the range's replicas in different failure domains, and where its placement rule allows", nil
		case s.Remove == to.ID:
			return "the range cannot keep a replica on " + to.Name + ": see pontoon node explain " + to.Name, nil
		}
	}
	return "", nil
}

func checkMerge(c *balancer.Cluster, left, right *balancer.Range) (undone string, err error) {
	if start := right.Desc.Span.Start; c.Settings.Rules.IsBoundary(start) {
		return "", refused("a placement rule starts or ends at %s: see pontoon rule list", ids.KeyString(start))
	}
	for _, rep := range slices.Concat(left.Desc.Replicas, right.Desc.Replicas) {
		if n := nodeOf(c, rep.Node); n != nil && ids.IsLearner(n.Labels) {
			return "", refused("ranges are not merged while the learner node %v has a copy: promote or remove it first", n.ID)
		}
	}
	if _, err := align(c, left, right); err != nil {
		return "", err
	}
	if leased := left.LeasedBytes + right.LeasedBytes; leased > balancer.LeasedBytesMax {
		return fmt.Sprintf("the ranges' leased keys take %s together, and a range with more than %s is slow to elect a leader",
			humanize.Bytes(leased), humanize.Bytes(balancer.LeasedBytesMax)), nil
	}
	merged := *left.Desc
	merged.Span.End = right.Desc.Span.End
	if limit := c.SplitLimit(&merged); left.Bytes+right.Bytes > limit {
		return fmt.Sprintf("the ranges hold %s together, and the split scheduler splits those with more than %s of current data",
			humanize.Bytes(left.Bytes+right.Bytes), humanize.Bytes(limit)), nil
	}
	return "", nil
}
