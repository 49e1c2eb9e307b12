package placement

import (
	"fmt"
	"strconv"
	"time"

	"github.com/pontoon-kv/pontoon/internal/revision/jump"
	"github.com/pontoon-kv/pontoon/placement/catalog"
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
	"github.com/pontoon-kv/pontoon/storage"
)

// This file is the first leader's part in the jump of a restored cluster; see catalog.Catalog.JumpIsDue.

const (
	// jumpPastName is the node-local value with the highest revision that the node's import has seen. It is not in the
	// catalog, because a backup location can grow between the imports of two nodes.
	jumpPastName = "jump-past"
	jumpRetry    = time.Second
)

// dueJump is what a replica needs in order to propose the jump.
type dueJump struct {
	past      ids.Revision  // see SetJumpPast
	proposeAt time.Duration // when it may be proposed again
}

// SetJumpPast stores a revision that a due jump must pass, in the engine of a placement replica that has not started yet.
func SetJumpPast(e *storage.Engine, last ids.Revision) error {
	return e.SetNodeValue(jumpPastName, strconv.AppendInt(nil, int64(last), 10))
}

func loadJumpPast(e *storage.Engine) (ids.Revision, error) {
	value, found, err := e.GetNodeValue(jumpPastName)
	if err != nil || !found {
		return 0, err
	}
	last, err := strconv.ParseInt(string(value), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("placement: failed to read the import's last revision: %w", err)
	}
	return ids.Revision(last), nil
}

// jumpLocked returns the command that makes a due jump, unless it was proposed recently.
func (s *Service) jumpLocked(now time.Duration) []sequencer.Command {
	if !s.mu.leading || now < s.mu.jump.proposeAt {
		return nil
	}
	s.mu.jump.proposeAt = now + jumpRetry
	last := max(s.mu.jump.past, s.mu.catalog.Sequencer().Ceiling)
	target := jump.Past(int64(last), s.cfg.Wall.Now())
	return []sequencer.Command{catalog.JumpTo(ids.Revision(target))}
}
