package catalog

import (
	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// The nodes of a restored cluster import independently, and must write the same catalog. So an import cannot take its
// revision from the clock (see package jump). It leaves an epoch open that no node holds, and the first leader raises that
// epoch's ceiling. This one entry also compacts and ends the epoch, so the jump is atomic, and a repeated one has no effect.

// jumpEpoch follows the epoch in which an import sets its own revision.
const jumpEpoch = 2

// RequireJump returns the last command of an import whose cluster must jump before it serves.
func RequireJump() sequencer.Command {
	return sequencer.Command{Lease: &sequencer.Lease{Epoch: jumpEpoch}}
}

// JumpTo returns the command that makes a jump that is due.
func JumpTo(revision ids.Revision) sequencer.Command {
	return sequencer.Command{Ceiling: &sequencer.Ceiling{Epoch: jumpEpoch, Ceiling: revision}}
}

// JumpIsDue reports whether no sequencer may start before JumpTo has been applied.
func (k *Catalog) JumpIsDue() bool {
	return k.IsNew() && k.sequencer.Epoch == jumpEpoch && !k.sequencer.Released
}

// completeJump follows the rise of the ceiling.
func (k *Catalog) completeJump() []Record {
	k.floor = k.sequencer.Ceiling
	k.sequencer.Released = true
	return []Record{k.counters(), k.sequencerRecord()}
}
