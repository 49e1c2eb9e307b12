package backup

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// quorumWait is how long a snapshot that may be stale waits for the placement group. It outlasts an election.
const quorumWait = 10 * time.Second

func (s *Service) hasQuorum(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, quorumWait)
	defer cancel()
	return insist(ctx, func(ctx context.Context) error {
		_, _, err := s.cfg.Cluster.Confirm(ctx)
		return err
	}) == nil
}

// local passes a snapshot of this node's own replicas to use. The caller holds the saving semaphore.
func (s *Service) local(ctx context.Context, progress func(int64), use func(*Snapshot) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.cfg.Space != nil {
		free, data := s.cfg.Space()
		if err := s.enough(2*data, free); err != nil { // a copy of the replicas, and the sorted versions
			return err
		}
	}
	dir := s.cfg.FS.PathJoin(s.cfg.Dir, "local")
	if err := errors.Join(s.cfg.Local(ctx, dir, progress, use), s.cfg.FS.RemoveAll(dir)); err != nil {
		return fmt.Errorf("pontoon: failed to take a snapshot without quorum: %w", err)
	}
	return nil
}
