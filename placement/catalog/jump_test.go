package catalog

import (
	"testing"

	"github.com/pontoon-kv/pontoon/placement/sequencer"
	"github.com/pontoon-kv/pontoon/proto/ids"
)

// TestJump: a jump happens once, with its compaction, however often it is proposed.
func TestJump(t *testing.T) {
	k := New(Bootstrap{})
	step := func(c sequencer.Command, due bool, ceiling, floor ids.Revision) {
		t.Helper()
		k.Apply(EncodeSequencer(c))
		if k.JumpIsDue() != due || k.Sequencer().Ceiling != ceiling || max(k.Floor(), 0) != floor {
			t.Fatalf("got due %v, ceiling %d and floor %d; want %v, %d and %d", k.JumpIsDue(), k.Sequencer().Ceiling, k.Floor(), due, ceiling, floor)
		}
	}
	k.Apply(EncodeSequencer(sequencer.Command{Lease: &sequencer.Lease{Epoch: 1}}))
	step(sequencer.Command{Ceiling: &sequencer.Ceiling{Epoch: 1, Ceiling: 10}}, false, 10, 0)
	step(sequencer.Command{Release: &sequencer.Release{Epoch: 1, Counter: 10}}, false, 10, 0)
	step(RequireJump(), true, 10, 0)
	step(JumpTo(500), false, 500, 500)
	step(JumpTo(600), false, 500, 500)
	step(sequencer.Command{Lease: &sequencer.Lease{Epoch: 3, Holder: 1}}, false, 500, 500)
	step(JumpTo(700), false, 500, 500)
}

// TestRecoveryCompletesJump: a recovery may rebuild the group from a replica that has not applied the jump.
func TestRecoveryCompletesJump(t *testing.T) {
	for _, due := range []bool{true, false} {
		k := New(Bootstrap{})
		if due {
			k.Apply(EncodeSequencer(RequireJump()))
		}
		k.Advance(Counters{Epoch: 100, Revision: 500})
		if compacted := k.Floor() == 500; compacted != due || k.JumpIsDue() {
			t.Errorf("with a due jump (%v), the floor is %d, and the jump is still due: %v", due, k.Floor(), k.JumpIsDue())
		}
	}
}

// TestSecondEpochIsNoJump: without an import, a sequencer holds the epoch that a jump would use.
func TestSecondEpochIsNoJump(t *testing.T) {
	k := New(Bootstrap{})
	k.Apply(EncodeSequencer(sequencer.Command{Lease: &sequencer.Lease{Epoch: jumpEpoch, Holder: 1}}))
	k.Apply(EncodeSequencer(sequencer.Command{Ceiling: &sequencer.Ceiling{Epoch: jumpEpoch, Ceiling: 500}}))
	if k.Floor() > 0 || k.Sequencer().Released {
		t.Errorf("a higher ceiling has left the floor %d and the state %+v", k.Floor(), k.Sequencer())
	}
}
