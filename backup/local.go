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

// local passes a snapshot of this node's own replicas to use. It runs a copy of the node meanwhile, so it counts as a download
// that leaves no memory for others.
func (s *Service) local(ctx context.Context, o *Options, use func(*Snapshot) error) error {
	d := &download{slot: s.saving, memory: s.cfg.MemoryBytes}
	err := s.whenRoom(ctx, s.saving, o, func(*turn) error {
		free, data := s.space()
		if err := s.enough(2*data, free); err != nil { // a copy of the replicas, and the sorted versions
			return err
		}
		s.downloads.add(d)
		return nil
	})
	if err != nil {
		return err
	}
	defer s.downloads.remove(d)
	if err := ctx.Err(); err != nil {
		return err
	}
	dir := s.cfg.FS.PathJoin(s.cfg.Dir, "local")
	if err := errors.Join(s.cfg.Local(ctx, dir, o.Progress, use), s.cfg.FS.RemoveAll(dir)); err != nil {
		return fmt.Errorf("pontoon: failed to take a snapshot without quorum: %w", err)
	}
	return nil
}
