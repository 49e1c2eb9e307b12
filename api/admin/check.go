package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/proto/wire"
	"github.com/pontoon-kv/pontoon/router"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A consistency check compares the replicas of a range. The leader makes every replica compute a hash at one
// index of the log (rangegroup/check.go). The node that was asked collects the hashes and compares them.
//
//	different ─► alarm ─► with a majority: quarantine the odd replica ─► remove it ─► placement adds another

// A check has no deadline, because its duration grows with the range. It fails if it makes no progress for checkPatience,
// or for as long as the caller asks.
const (
	checkPatience    = time.Minute
	checkPatienceMax = 24 * time.Hour
)

// RangeCheck implements pontoonpb.AdminServer.
func (s *Service) RangeCheck(
	ctx context.Context, r *pontoonpb.RangeCheckRequest,
) (*pontoonpb.RangeCheckResponse, error) {
	if r.RangeId == uint64(ids.PlacementRange) {
		return nil, status.Error(codes.InvalidArgument, "pontoon: the placement group holds no keys, so it cannot be checked")
	}
	if r.PatienceMillis < 0 {
		return nil, status.Error(codes.InvalidArgument, "pontoon: invalid patience_millis: expected a positive number, or 0")
	}
	patience := cmp.Or(time.Duration(min(r.PatienceMillis, checkPatienceMax.Milliseconds()))*time.Millisecond, checkPatience)
	resp, err := s.beginCheck(ctx, r, patience)
	if err != nil {
		return nil, err
	}
	resp.Replicas = collectHashes(ctx, s.AskNode, wire.DescriptorFromProto(resp.Range), resp.Index, patience)
	resp.Verdict = judge(resp.Replicas)
	ctx, cancel := context.WithTimeout(ctx, checkPatience)
	defer cancel()
	switch resp.Verdict {
	case pontoonpb.RangeCheckResponse_DIFFERENT:
		resp.Repair = s.removeOdd(ctx, resp)
	case pontoonpb.RangeCheckResponse_SAME:
		// This node learns of an alarm only after some seconds. A background check can wait for that, but not an operator's.
		if !r.Slowly || len(s.deps.Cluster.Alarms()) > 0 {
			s.recover(ctx, resp)
		}
	}
	return resp, nil
}

// rangeToCheck finds a range by its id. It looks at the ranges led here first: most checks are for those, and
// the directory has thousands of ranges.
func (s *Service) rangeToCheck(ctx context.Context, id uint64, attempt int) (*ids.Descriptor, error) {
	if st, ok := s.deps.Replicas.Status(ids.RangeID(id)); ok && st.Leader == s.deps.Node && attempt == 0 {
		return st.Descriptor, nil
	}
	return s.finder.rangeByID(ctx, id)
}

// beginCheck has the leader of a range start a check, or join one. The result has only the range and the index.
func (s *Service) beginCheck(
	ctx context.Context, r *pontoonpb.RangeCheckRequest, timeout time.Duration,
) (*pontoonpb.RangeCheckResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var reply *pontoonpb.ChangeReply
	err := router.Retry(ctx, lookAgain, func(attempt int) error {
		d, err := s.rangeToCheck(ctx, r.RangeId, attempt)
		if err != nil {
			return router.Final(err)
		}
		reply, err = s.deps.Client.ChangeRange(ctx, d.Span.Start, &pontoonpb.CheckRequest{Generation: uint64(d.Generation), Slowly: r.Slowly})
		return err
	})
	if err != nil {
		return nil, adminError(ctx, err)
	}
	return &pontoonpb.RangeCheckResponse{Index: reply.Index, Range: reply.Ranges[0]}, nil
}

// judge compares hashes. It marks the replicas that differ from more than half of all replicas.
func judge(replicas []*pontoonpb.ReplicaHash) pontoonpb.RangeCheckResponse_Verdict {
	count := map[uint64]int{}
	for _, r := range replicas {
		if r.Error == "" {
			count[r.Hash]++
		}
	}
	switch len(count) {
	case 0:
		return pontoonpb.RangeCheckResponse_UNKNOWN
	case 1:
		return pontoonpb.RangeCheckResponse_SAME
	}
	for sum, n := range count {
		if 2*n <= len(replicas) {
			continue
		}
		for _, r := range replicas {
			r.Odd = r.Error == "" && r.Hash != sum
		}
	}
	return pontoonpb.RangeCheckResponse_DIFFERENT
}

// removeOdd raises the alarm, then quarantines and removes the replicas that differ from the majority. It returns a
// text with the results.
func (s *Service) removeOdd(ctx context.Context, resp *pontoonpb.RangeCheckResponse) string {
	d := wire.DescriptorFromProto(resp.Range)
	var odd []*pontoonpb.ReplicaHash
	for _, r := range resp.Replicas {
		if r.Odd {
			odd = append(odd, r)
		}
	}
	s.deps.Logger.Error("range replicas are inconsistent", zap.Stringer("range", d), zap.Uint64("index", resp.Index), zap.Any("replicas", resp.Replicas))
	var said []string
	if err := s.alarm(ctx, d.ID, odd); err != nil {
		said = append(said, fmt.Sprintf("failed to raise the alarm: %v", err))
	}
	if len(odd) == 0 {
		return strings.Join(append(said, "no hash has a majority: find the node with disk or memory faults, and move its replica away (pontoon range move)"), "; ")
	}
	for _, r := range odd {
		name := s.NodeName(ctx, ids.NodeID(r.Node))
		if err := s.replace(ctx, d, r); err != nil {
			said = append(said, fmt.Sprintf("replica %d on node %s is fenced, but not removed yet: %v", r.Replica, name, err))
		} else {
			said = append(said, fmt.Sprintf("replica %d on node %s was removed, and will be replaced automatically", r.Replica, name))
		}
	}
	return strings.Join(said, "; ")
}

// replaceWithin is how long the removal of a replica may take. The replica may have to hand over its
// leadership first.
const replaceWithin = 20 * time.Second

// replace quarantines a replica and removes it. Placement then notices that a replica is missing, and adds
// one.
func (s *Service) replace(ctx context.Context, d *ids.Descriptor, odd *pontoonpb.ReplicaHash) error {
	ctx, cancel := context.WithTimeout(ctx, replaceWithin)
	defer cancel()
	fenced := make(chan error, 1)
	s.AskNode(ctx, ids.NodeID(odd.Node), &pontoonpb.NodeStatusRequest{Hash: &pontoonpb.HashQuery{
		RangeId: uint64(d.ID), Replica: odd.Replica, Fence: true,
	}}, func(_ *pontoonpb.NodeStatusResponse, err error) { fenced <- err })
	if err := <-fenced; err != nil {
		return fmt.Errorf("failed to fence it: %w", err)
	}
	var last error // more informative than the context's own error
	err := router.Retry(ctx, router.Always, func(int) error {
		now, err := s.deps.Client.RangeOf(ctx, d.Span.Start)
		if err == nil {
			if r, ok := now.On(ids.NodeID(odd.Node)); !ok || uint64(r.Replica) != odd.Replica {
				return nil
			}
			req := &pontoonpb.ChangeReplicasRequest{
				Generation: uint64(now.Generation), Remove: []uint64{odd.Node},
			}
			_, err = s.deps.Client.ChangeRange(ctx, now.Span.Start, req)
		}
		if !router.IsContext(err) {
			last = err
		}
		return err
	})
	if err != nil {
		return errors.Join(last, ctx.Err())
	}
	return nil
}

// recover clears the alarm of a range once all of its replicas have answered and are equal.
func (s *Service) recover(ctx context.Context, resp *pontoonpb.RangeCheckResponse) {
	if slices.ContainsFunc(resp.Replicas, func(r *pontoonpb.ReplicaHash) bool { return r.Error != "" }) {
		return
	}
	name := CorruptSetting(ids.RangeID(resp.Range.Id))
	all, err := s.deps.Placement.StaleSettings(ctx)
	if err == nil && len(all[name]) > 0 {
		err = s.deps.Placement.PutSetting(ctx, name, nil)
	}
	if err != nil {
		s.deps.Logger.Info("failed to clear an alarm", zap.Uint64("range", resp.Range.Id), zap.Error(err))
	}
}

// corruptPrefix begins the names of the settings that are alarms.
const corruptPrefix = "corrupt/"

// CorruptSetting names the setting that holds the alarm of a range. Its value lists the nodes whose replicas differ
// from the majority, as hexadecimal numbers with commas. It is 0 if it is unknown which ones differ, and empty if there
// is no alarm.
func CorruptSetting(r ids.RangeID) string { return corruptPrefix + strconv.FormatUint(uint64(r), 10) }

// CorruptAlarms returns the alarms among the cluster's settings, in etcd's form.
func CorruptAlarms(settings map[string][]byte) (alarms []*pb.AlarmMember) {
	seen := map[uint64]bool{}
	for name, value := range settings {
		if !strings.HasPrefix(name, corruptPrefix) || len(value) == 0 {
			continue
		}
		for hex := range strings.SplitSeq(string(value), ",") {
			if node, err := strconv.ParseUint(hex, 16, 64); err == nil && !seen[node] {
				seen[node] = true
				alarms = append(alarms, &pb.AlarmMember{MemberID: node, Alarm: pb.AlarmType_CORRUPT})
			}
		}
	}
	slices.SortFunc(alarms, func(a, b *pb.AlarmMember) int { return cmp.Compare(a.MemberID, b.MemberID) })
	return alarms
}

// alarm writes the alarm of a range into the cluster's catalog, which every node reads.
func (s *Service) alarm(ctx context.Context, id ids.RangeID, odd []*pontoonpb.ReplicaHash) error {
	var nodes []string
	for _, r := range odd {
		nodes = append(nodes, ids.NodeID(r.Node).String())
	}
	value := cmp.Or(strings.Join(nodes, ","), "0")
	return s.deps.Placement.PutSetting(ctx, CorruptSetting(id), []byte(value))
}
