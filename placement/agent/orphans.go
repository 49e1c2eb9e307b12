package agent

import (
	"context"
	"time"

	"github.com/pontoon-kv/pontoon/internal/clock"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/rangegroup"
	"go.uber.org/zap"
)

const (
	// orphanPeriod is the time between two searches for replicas without a leader. Until leaderlessMax has
	// passed, a missing leader is taken for an ordinary election.
	orphanPeriod  = time.Second
	leaderlessMax = 3 * time.Second
)

// runOrphans finds replicas that were removed from their range without being told. The leader that could have
// told them was absorbed in the meantime, or did not see them. Such a replica asks for votes for ever, or
// waits. The directory knows the range's present replicas, perhaps after a delay.
func (a *Agent) runOrphans(ctx context.Context) {
	for clock.Sleep(ctx, orphanPeriod) {
		var lost []rangegroup.Status
		for _, id := range a.leadership.leaderless(leaderlessMax) {
			if s, here := a.ranges.Status(id); here {
				lost = append(lost, s)
			}
		}
		if len(lost) == 0 {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, concludeTimeout)
		ds, err := a.placement.Directory(attempt)
		cancel()
		if err != nil {
			continue
		}
		for i := range lost {
			if err := a.checkOrphan(&lost[i], ds); err != nil {
				a.log.Warn("failed to remove a possibly orphaned replica",
					zap.Stringer("range", lost[i].Descriptor), zap.Error(err))
			}
		}
	}
}

// checkOrphan removes a local replica if the newest descriptors do not contain it. By now the node may have
// another replica of the range, which these descriptors do not contain yet.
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
		}
	}
	return nil
}
