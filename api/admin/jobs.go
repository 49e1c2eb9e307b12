package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/internal/text/humanize"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The kinds of jobs, which package catalog describes.
const (
	jobMove      = "move"
	jobMerge     = "merge"
	jobScatter   = "scatter"
	jobKeepSplit = "keep-split"
	jobPin       = "pin"
	jobPinLeader = "pin-leader"
)

// pinMax limits the duration of a pin. Anything permanent belongs in a placement rule.
const pinMax = 366 * 24 * time.Hour

func newJob(now time.Time, kind string, span ids.Span) *pontoonpb.JobRecord {
	return &pontoonpb.JobRecord{Kind: kind, Start: span.Start, End: span.End, CreatedUnix: now.Unix()}
}

// checkJob asks placement whether a job can be carried out.
func (s *Service) checkJob(ctx context.Context, j *pontoonpb.JobRecord) (*pontoonpb.PlanReply, error) {
	return s.Plan(ctx, &pontoonpb.PlanQuery{SupposeJob: j})
}

// checkPin validates the duration of a pin, before the request changes anything.
func checkPin(seconds int64) error {
	switch {
	case seconds < 0:
		return status.Error(codes.InvalidArgument, "pontoon: invalid duration: expected a positive number of seconds, or 0 for none")
	case seconds > int64(pinMax/time.Second):
		return status.Error(codes.InvalidArgument, "pontoon: invalid duration: expected at most a year; use pontoon rule set instead")
	}
	return nil
}

// expire makes a pin last for at least the given seconds, and returns that duration formatted for operators.
func expire(pin *pontoonpb.JobRecord, seconds int64) string {
	pin.UntilUnix = pin.CreatedUnix + seconds + 1
	return humanize.Duration(time.Duration(seconds) * time.Second)
}

// pin keeps the schedulers from undoing a move or a transfer, if check allows it, and adds a line to resp that says
// for how long.
func (s *Service) pin(
	ctx context.Context, resp *pontoonpb.RangeChangeResponse, pin *pontoonpb.JobRecord, check *pontoonpb.PlanReply,
	seconds int64, preview bool,
) error {
	duration := expire(pin, seconds)
	switch {
	case len(check.GetSays()) > 0:
		resp.Lines = append(resp.Lines, check.GetSays()...)
	case seconds <= 0:
		say(resp, "The range is not pinned, so the schedulers may undo this at any time.")
	case preview:
		say(resp, "It will be pinned there for %s, unless a repair, drain or decommission needs to move it. "+
			"After that, the schedulers may move it back.", duration)
	default:
		id, err := s.deps.Placement.PutJob(ctx, pin)
		if err != nil {
			return adminError(ctx, err)
		}
		pin.Id = id
		say(resp, "It is pinned for %s; pontoon job cancel %d releases it earlier.", duration, id)
	}
	return nil
}

// releaseWithin bounds the wait for placement after a transfer, which has to work without it.
const releaseWithin = 2 * time.Second

// settlePins releases the pins that would contradict the outcome of a transfer: its own if it failed, and otherwise
// the earlier ones of the range's leader. It also tells placement of the transfer, for the plan's history. It returns the transfer's error.
func (s *Service) settlePins(ctx context.Context, resp *pontoonpb.RangeChangeResponse, pin *pontoonpb.JobRecord, failed error) error {
	p := s.deps.Placement
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseWithin) // the transfer may have timed out
	defer cancel()
	if failed != nil {
		if pin.Id != 0 && p.EndJob(ctx, pin.Id) != nil {
			st := status.Convert(failed)
			return status.Errorf(st.Code(), "%s; its pin may still move the leader: run pontoon job cancel %d", st.Message(), pin.Id)
		}
		return failed
	}
	plan, err := p.Plan(ctx, &pontoonpb.PlanQuery{RequestedTransfer: &pontoonpb.PlanStep{RangeId: pin.RangeId, Node: pin.To}})
	if err != nil {
		say(resp, "Placement did not answer, so an earlier pin may take the leadership back: see pontoon job list.")
	}
	for _, j := range plan.GetJobs() {
		overlaps := string(j.Start) < string(pin.End) && string(pin.Start) < string(j.End)
		if j.Kind != jobPinLeader || !overlaps || pin.Id != 0 && j.Id >= pin.Id {
			continue
		}
		if p.EndJob(ctx, j.Id) != nil {
			say(resp, "An earlier pin may take the leadership back: run pontoon job cancel %d.", j.Id)
		} else {
			say(resp, "The earlier pin of its leader (job %d) was released.", j.Id)
		}
	}
	return nil
}

// start validates a job, and starts it unless this is a preview.
func (s *Service) start(ctx context.Context, j *pontoonpb.JobRecord, preview bool) (id uint64, err error) {
	if _, err := s.checkJob(ctx, j); err != nil || preview {
		return 0, err
	}
	if id, err = s.deps.Placement.PutJob(ctx, j); err != nil {
		return 0, adminError(ctx, err)
	}
	return id, nil
}

// keepSplit prevents merges within the prefix of a split request. It returns the lines to show the operator.
func (s *Service) keepSplit(ctx context.Context, r *pontoonpb.RangeSplitRequest) (lines []string, err error) {
	if r.Lease != 0 {
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid request: keep_seconds needs a key prefix, not a lease ID")
	}
	pin := newJob(s.deps.Wall.Now(), jobKeepSplit, ids.UserPrefixSpan(r.Key))
	duration := expire(pin, r.KeepSeconds)
	_, err = s.start(ctx, pin, r.Preview)
	return []string{fmt.Sprintf("The ranges of the prefix %q stay split for %s.", r.Key, duration)}, err
}

// scatter is RangeMove for a prefix.
func (s *Service) scatter(ctx context.Context, r *pontoonpb.RangeMoveRequest) (resp *pontoonpb.RangeChangeResponse, err error) {
	if r.RangeId != 0 || r.From != 0 || r.To != 0 || r.PinSeconds != 0 {
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid request: expected a prefix to scatter or a replica to move, not both")
	}
	resp = &pontoonpb.RangeChangeResponse{}
	if resp.Job, err = s.start(ctx, newJob(s.deps.Wall.Now(), jobScatter, ids.UserPrefixSpan(r.ScatterPrefix)), r.Preview); err != nil {
		return nil, err
	}
	if r.Preview {
		say(resp, "The ranges of the prefix %q will be spread evenly over the nodes. Rebalancing may move them later, like any others.",
			r.ScatterPrefix)
	} else {
		sayStarted(resp)
	}
	return resp, nil
}

// prepareMerge validates a merge. It returns the response for a preview, or for a merge that needs a job. Otherwise
// the response is nil, and the caller merges the ranges.
func (s *Service) prepareMerge(
	ctx context.Context, r *pontoonpb.RangeMergeRequest, left, right *ids.Descriptor,
) (resp *pontoonpb.RangeChangeResponse, err error) {
	job := newJob(s.deps.Wall.Now(), jobMerge, ids.Span{})
	job.RangeId, job.Other = uint64(left.ID), uint64(right.ID)
	check, err := s.checkJob(ctx, job)
	if err != nil {
		return nil, err
	}
	apart := rangegroup.Mergeable(left, right)
	switch {
	case apart == nil && !r.Preview:
		return nil, nil
	case apart != nil && !r.Align:
		return nil, status.Errorf(codes.FailedPrecondition, "%s; pontoon range merge aligns them first", status.Convert(apart).Message())
	}
	var nodes []ids.NodeID
	for _, rep := range left.Replicas {
		if !rep.Learner && !rep.Leaving {
			nodes = append(nodes, rep.Node)
		}
	}
	if err := s.needReplicas(ctx, left, nodes...); err != nil {
		return nil, err
	}
	whole := *left
	whole.Span.End = right.Span.End
	resp = changed(descs{left, right}, descs{&whole})
	if apart != nil {
		if resp.Job, err = s.start(ctx, job, r.Preview); err != nil {
			return nil, err
		}
	}
	if !r.Preview {
		sayStarted(resp)
		return resp, nil
	}
	sayMerge(resp, true)
	if apart != nil {
		say(resp, "First, the replicas of range %d will move to the nodes of range %d.", right.ID, left.ID)
	}
	resp.Lines = append(resp.Lines, check.GetSays()...)
	return resp, nil
}

// replicasWithin is how long a replica may take to appear on its node after a split or a move.
const replicasWithin = time.Second

// needReplicas returns an error unless a quorum of a range's voters respond, and those on the given nodes. It lets a
// preview fail where the change would time out.
func (s *Service) needReplicas(ctx context.Context, d *ids.Descriptor, nodes ...ids.NodeID) error {
	for began := time.Now(); ; {
		infos, _ := s.describe(ctx, descs{d}, false)
		silent := func(n ids.NodeID) bool {
			return !slices.ContainsFunc(infos[0].Replicas, func(r *pontoonpb.ReplicaStatus) bool { return r.Node == uint64(n) })
		}
		up := 0
		for _, r := range d.Replicas {
			if !r.Learner && !silent(r.Node) {
				up++
			}
		}
		var err error
		if i := slices.IndexFunc(nodes, silent); i >= 0 {
			err = status.Errorf(codes.FailedPrecondition, "pontoon: the replica of range %d on node %v does not respond: start the node, "+
				"or see pontoon range explain %[1]d", d.ID, nodes[i])
		} else if up <= d.Voters()/2 {
			err = status.Errorf(codes.FailedPrecondition, "pontoon: range %d has no quorum: see pontoon cluster status", d.ID)
		}
		if err == nil || time.Since(began) > replicasWithin || !clock.Sleep(ctx, replicasWithin/10) {
			return err
		}
	}
}
