package agent

import (
	"context"
	"slices"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/placement/internal/directory"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

const (
	// orphanPeriod is the interval between checks for replicas without a leader.
	orphanPeriod = time.Second
	// leaderlessTimeouts is the number of election timeouts for which a missing leader counts as an ordinary
	// election.
	leaderlessTimeouts = 3
)

// runOrphans compares replicas that have no leader with the directory. Such a replica may have missed a replica
// change, because the leader failed or its range was merged away. If the change removed it, it would ask for
// votes forever. If the change removed another replica, it might wait for that one's vote forever.
func (a *Agent) runOrphans(ctx context.Context) {
	for clock.Sleep(ctx, orphanPeriod) {
		var lost []rangegroup.Status
		var starts []ids.Span
		for _, id := range a.leadership.leaderless(leaderlessTimeouts * a.cfg.ElectionTimeout) {
			if s, here := a.ranges.Status(id); here {
				// A range's start key never changes, so it finds the range, or the one that absorbed it.
				start := s.Descriptor.Span.Start
				lost, starts = append(lost, s), append(starts, ids.Span{Start: start, End: ids.Next(start)})
			}
		}
		if len(lost) == 0 {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, concludeTimeout)
		ds, err := a.placement.Lookup(attempt, starts)
		cancel()
		if err != nil {
			continue
		}
		found := directory.New()
		for _, d := range ds {
			found.Update(d)
		}
		for i := range lost {
			if err := a.checkOrphan(&lost[i], slices.Collect(found.Touching(starts[i]))); err != nil {
				a.log.Warn("failed to remove a possibly orphaned replica",
					zap.Stringer("range", lost[i].Descriptor), zap.Error(err))
			}
		}
	}
}

// checkOrphan removes a local replica if the newest descriptors do not list it, and otherwise passes their replica
// change on to it. By now the node may have a newer replica of the range, which these descriptors do not list yet.
func (a *Agent) checkOrphan(s *rangegroup.Status, newest []*ids.Descriptor) error {
	// A replica that knows of its removal is missing in its own descriptor.
	own, mine := s.Descriptor, s.Raft.Replica
	for _, d := range newest {
		if d.Outlives(own) {
			return a.ranges.Outlived(own.ID, d)
		}
		if d.ID != own.ID || d.Generation <= own.Generation {
			continue
		}
		if r, here := d.On(a.node); !here || r.Replica != mine {
			a.ranges.Removed(own.ID, mine)
		} else {
			a.ranges.LearnChange(d)
		}
	}
	return nil
}
