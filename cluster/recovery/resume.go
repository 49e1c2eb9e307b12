package recovery

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"go.uber.org/zap"
)

// resumeAfter is the least time between two attempts of Resume. A coordinator that is still running retries far
// more often, so it is not superseded.
const resumeAfter = 2 * time.Second

// Resume rebuilds the placement group if a recovery was interrupted between its fence and that step. The lost
// nodes cannot return by then, and without the group a restarted node serves no clients. The other steps are left
// to the operator's next run. Resume returns when there is nothing that it may do, or when ctx ends.
func (s *Service) Resume(ctx context.Context) {
	for {
		f := s.fence.Load()
		if !f.Unfinished || !clock.Sleep(ctx, resumeAfter+rand.N(resumeAfter)) {
			return
		}
		done, err := s.resumePlacement(ctx, f.Ballot)
		if done || ctx.Err() != nil {
			return
		}
		if err != nil {
			s.cfg.Logger.Warn("failed to resume an interrupted recovery; run pontoon range recover", zap.Error(err))
		}
	}
}

// resumePlacement acts only if the operator has confirmed all that it does: every other node is either fenced, or
// has accepted the recovery with this ballot. A fenced node that is running disproves what the operator confirmed,
// and the rebuild would split the cluster.
func (s *Service) resumePlacement(ctx context.Context, ballot uint64) (done bool, err error) {
	r := &run{s: s, abandoned: []ids.Span{ids.SystemSpan, ids.UserSpace}, report: &pontoonpb.RecoveryReport{}}
	if err := r.refresh(ctx); err != nil || !r.placementLost() {
		return err == nil, err
	}
	if len(r.unreachable) > 0 {
		return false, refuse("node %s is unreachable", r.name(r.unreachable[0]))
	}
	for id, report := range r.reports {
		if len(report.Sighted) > 0 {
			s.cfg.Logger.Error("not resuming an interrupted recovery, because a node that it declared lost is running",
				zap.String("lost-node", r.name(report.Sighted[0])),
				zap.String("remedy", "if the lost nodes still serve, replace this node with an empty data directory; "+
					"otherwise stop them, and run pontoon range recover on this node's owner socket"))
			return true, nil
		}
		if report.Fence.Ballot != ballot {
			return false, refuse("node %s is at another stage of the recovery", r.name(id))
		}
	}
	if err := r.checkAccepted(ctx); err != nil { // before the fence, which would supersede the operator's run
		return false, err
	}
	s.cfg.Logger.Warn("resuming an interrupted recovery; run pontoon range recover to finish it")
	r.ballot = ballot + 1
	if _, err := r.onAll(ctx, request{Step: stepFence, InDoubt: r.accepted}); err != nil {
		return false, err
	}
	if err := r.recoverPlacement(ctx); err != nil {
		return false, err
	}
	return true, retry(ctx, r.dropReplaced)
}
