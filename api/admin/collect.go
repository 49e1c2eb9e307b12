package admin

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// collectTimeout is how long a node works on one request to remove compacted history. The request is then repeated,
	// so that no node keeps working for a client that has gone.
	collectTimeout = 2 * time.Second
	collectPause   = 50 * time.Millisecond
	// heldPatience is how long a physical compaction waits for history that a backup or snapshot holds. A backup
	// schedule holds history until its next backup, which may be hours away.
	heldPatience = 10 * time.Second
	// defragPatience is how long a defragmentation waits for compacted history to be removed. etcdctl times
	// out after 5 s.
	defragPatience = 2500 * time.Millisecond
)

// CollectAll returns when all live nodes have removed the history that a compaction at a revision frees
// (etcd's physical compaction). Without that, history stays for as long as reads in flight need it. Only the
// caller's deadline bounds the wait, as in etcd, unless a backup or snapshot holds the history.
func (s *Service) CollectAll(ctx context.Context, floor int64) error {
	patience := time.Now().Add(heldPatience)
	if deadline, ok := ctx.Deadline(); ok && deadline.Before(patience.Add(2*collectTimeout)) {
		patience = deadline.Add(-2 * collectTimeout) // stop early, so that the client gets the reason before its deadline
	}
	for {
		if time.Now().After(patience) {
			if err := s.checkHeld(ctx, ids.Revision(floor)); err != nil {
				return err
			}
		}
		members, err := s.liveMembers(ctx)
		if err != nil {
			return s.deps.ClusterError(ctx, err)
		}
		left := false
		failed := s.askAll(ctx, members, &pontoonpb.NodeStatusRequest{Collect: floor},
			func(_ *Member, resp *pontoonpb.NodeStatusResponse) error {
				left = left || resp.Refused != ""
				return nil
			})
		if !left && len(failed) == 0 && ctx.Err() == nil {
			return nil
		}
		if !clock.Sleep(ctx, collectPause) {
			return status.FromContextError(ctx.Err()).Err()
		}
	}
}

// CollectCompacted removes the history that is compacted and not held for a backup, so that a defragmentation
// frees its space. It is best effort, because a defragmentation must also work without a quorum.
func (s *Service) CollectCompacted(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx) // with a deadline, CollectAll would stop early to report a hold
	defer cancel()
	defer time.AfterFunc(defragPatience, cancel).Stop()
	_, floor, err := s.deps.Cluster.Confirm(ctx)
	if err == nil {
		var held ids.Revision
		if held, err = s.deps.Cluster.Held(ctx); held > 0 {
			floor = min(floor, held)
		}
	}
	if err == nil && floor > 0 {
		err = s.CollectAll(ctx, int64(floor))
	}
	if err != nil {
		s.deps.Logger.Warn("failed to remove all compacted history before defragmenting; "+
			"its space is freed in the background", zap.Error(err))
	}
}

// KeepFrom returns the revision from which on compacted history has to stay. That is the least one that a stream or a
// watcher of any node still reads, and a node that does not respond may have readers at any revision. But history below a
// floor that has expired on some node is given up, whoever needs it.
func (s *Service) KeepFrom(ctx context.Context) ids.Revision {
	members, err := s.deps.Cluster.Members(ctx, true) // a node that has just joined may have readers
	if err != nil || len(members) == 0 {
		return 0
	}
	oldest, expired := int64(math.MaxInt64), int64(0)
	failed := s.askAll(ctx, members, &pontoonpb.NodeStatusRequest{OldestRead: true},
		func(_ *Member, resp *pontoonpb.NodeStatusResponse) error {
			oldest = min(oldest, resp.OldestRead)
			expired = max(expired, resp.ExpiredFloor)
			return nil
		})
	if len(failed) > 0 {
		return ids.Revision(expired)
	}
	return ids.Revision(max(oldest, expired))
}

// nodeOldestRead is this node's response to KeepFrom.
func (s *Service) nodeOldestRead() *pontoonpb.NodeStatusResponse {
	return &pontoonpb.NodeStatusResponse{
		Node:         uint64(s.deps.Node),
		OldestRead:   int64(min(s.deps.Client.OldestStream(), s.deps.Watch.Oldest())),
		ExpiredFloor: int64(s.deps.Replicas.ExpiredFloor()),
	}
}

// Rooms returns the room of each live node that reports it before ctx ends.
func (s *Service) Rooms(ctx context.Context) map[ids.NodeID]*pontoonpb.NodeRoom {
	members, err := s.liveMembers(ctx)
	if err != nil {
		return nil
	}
	rooms := map[ids.NodeID]*pontoonpb.NodeRoom{}
	s.askAll(ctx, members, &pontoonpb.NodeStatusRequest{Room: true}, func(m *Member, resp *pontoonpb.NodeStatusResponse) error {
		if resp.Room != nil { // a node of 0.8.0 sends none, and one of 0.9.0 may relay for it
			rooms[m.ID] = resp.Room
		}
		return nil
	})
	return rooms
}

// nodeRoom is this node's response to Rooms.
func (s *Service) nodeRoom() *pontoonpb.NodeStatusResponse {
	written, left := s.deps.Replicas.Room()
	return &pontoonpb.NodeStatusResponse{Node: uint64(s.deps.Node), Room: &pontoonpb.NodeRoom{WrittenBytes: written, LeftBytes: left}}
}

// liveMembers returns this node, and the members that it has heard from lately.
func (s *Service) liveMembers(ctx context.Context) ([]Member, error) {
	members, err := s.deps.Cluster.Members(ctx, false)
	silent := func(m Member) bool { return m.ID != s.deps.Node && !s.deps.Client.Alive(m.ID) }
	return slices.DeleteFunc(slices.Clone(members), silent), err
}

// checkHeld returns an error if history below a compaction floor cannot be removed yet.
func (s *Service) checkHeld(ctx context.Context, floor ids.Revision) error {
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	held, err := s.deps.Cluster.Held(ctx)
	if err != nil || held == 0 || held >= floor {
		return nil // after an error, the next round asks again
	}
	return status.Errorf(codes.FailedPrecondition, "pontoon: compacted at revision %d, but the history after "+
		"revision %d stays on disk until a backup or snapshot has read it, and is then removed automatically; "+
		"omit --physical, or run pontoon backup create before compacting", floor, held)
}
