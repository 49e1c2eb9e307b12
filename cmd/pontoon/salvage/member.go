package salvage

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pontoon-kv/pontoon/backup"
	"github.com/pontoon-kv/pontoon/cluster/recovery/indoubt"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"go.uber.org/zap"
)

// Member is a node.SalvageFunc: Save for the directory of one node that has a replica of every range.
func Member(ctx context.Context, dir, scratch string, log *zap.Logger, progress func(int64), use func(*backup.Snapshot) error) error {
	confirm := func(s *Survey) error { return complete(s, log) }
	return Save(ctx, Options{Dirs: []string{dir}, Scratch: scratch, Progress: progress, Confirm: confirm, Rewind: RewindNever}, use)
}

// lostListed limits the key ranges that an error lists.
const lostListed = 5

// complete fails unless a member can stand in for its cluster. Batches in doubt are only logged: the operator has already
// chosen to continue from one member's data, and cannot be asked again.
func complete(s *Survey, log *zap.Logger) error {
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
	indoubt.Log(log, s.InDoubt)
	return nil
}
