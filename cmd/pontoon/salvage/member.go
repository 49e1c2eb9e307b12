package salvage

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Member is a node.SalvageFunc: Save for the directory of one node that has a replica of every range.
func Member(ctx context.Context, dir, scratch string, log *zap.Logger, progress func(int64), use func(*backup.Snapshot) error) error {
	return Save(ctx, memberOptions(dir, scratch, log, progress), use)
}

// memberOptions drop writes without asking: whoever continues from one member has accepted that it may lag.
func memberOptions(dir, scratch string, log *zap.Logger, progress func(int64)) Options {
	confirm := func(s *Survey) error {
		if err := complete(s); err != nil {
			return err
		}
		switch r := s.Rewound; {
		case r == nil && s.SkipsAhead:
			log.Warn("kept all writes of this member, but not their history; watchers will relist")
		case r == nil:
		case r.Dropped == 0:
			log.Warn("kept all writes of this member, but not their history; watchers will relist",
				zap.Int64("revision", int64(r.Revision)), zap.Strings("caveats", r.Caveats))
		default:
			log.Warn("dropped the newest writes of this member, so that no transaction is partly applied; watchers will relist",
				zap.Int64("revision", int64(r.Revision)), zap.Int64("newest-revision", int64(r.Newest)),
				zap.Int("dropped-writes", r.Dropped), zap.String("limited-by", r.Cause()), zap.Strings("caveats", r.Caveats))
		}
		return nil
	}
	return Options{Dirs: []string{dir}, Scratch: scratch, Progress: progress, Confirm: confirm, Rewind: RewindToConsistent}
}

// lostListed limits the key ranges that an error lists.
const lostListed = 5

// complete fails unless a member can stand in for its cluster.
func complete(s *Survey) error {
	var missing []string
	if s.Placement.ID == 0 {
		missing = append(missing, "the placement group")
	}
	if s.Leases.ID == 0 {
		missing = append(missing, "the system range")
	} else if errors.Is(s.Missing, errNoLeases) {
		missing = append(missing, "some lease ranges")
	}
	for _, l := range s.Lost[:min(len(s.Lost), lostListed)] {
		missing = append(missing, fmt.Sprintf("the keys from %s to %s", ids.KeyString(l.Start), ids.KeyString(l.End)))
	}
	if more := len(s.Lost) - lostListed; more > 0 {
		missing = append(missing, fmt.Sprintf("%d more key ranges", more))
	}
	const remedy = "use `pontoon range recover` while the surviving nodes run, or `pontoon salvage` on all their directories"
	switch {
	case len(missing) > 0:
		return fmt.Errorf("this member has no replica of %s; %s", strings.Join(missing, ", "), remedy)
	case len(s.Damage) > 0:
		return fmt.Errorf("%s; %s", strings.Join(s.Damage, "; "), remedy)
	}
	return nil
}
