package snapshot

import (
	"errors"
	"fmt"

	"github.com/pontoon-kv/pontoon/storage"
)

// A node that skips a split, because it catches up on the parent range by a later snapshot, is a voter of the
// new range but has no replica of it. If the leader fails before it sends one, the others may need that vote
// to elect a successor. So a candidate sends the snapshot instead, as a seed:
//
//	candidate                      node without the replica
//	  │── pre-vote ─────────────────►│
//	  │◄─ absent ────────────────────│ after an election timeout
//	  │── snapshot of applied state ►│ creates the replica, which has not voted
//	  │── pre-vote, vote ───────────►│ an ordinary election
//
// Applied state is committed, so the result is a follower that lags behind. That is safe only for a replica
// that has never voted or acknowledged an entry. So a seed never replaces a replica, and Raft never sees it.
// Only replicas vote, which keeps the term and vote in one place, where every release finds them.

// isSeed reports whether the snapshot comes from a candidate. Releases without seeds reject such a header.
func (h *Header) isSeed() bool { return h.From == 0 }

// checkSeed rejects a seed if this node has or had its replica. It asks the engine, because a replica that
// is not running may still have voted. A removal replaces the state by the tombstone atomically, so the
// state is read first.
func (h *Header) checkSeed(engine *storage.Engine) error {
	if !h.isSeed() {
		return nil
	}
	r := h.State.Descriptor.ID
	switch _, exists, err := engine.Range(r); {
	case err != nil:
		return err
	case exists:
		return errors.New("the replica exists, so it accepts snapshots only from a leader")
	}
	gone, err := engine.Tombstone(r)
	if err == nil && gone >= h.To {
		err = fmt.Errorf("replica %d was removed from this node", h.To)
	}
	return err
}
