package agent

import (
	"testing"
	"time"

	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
	"github.com/pontoon-kv/pontoon/rangegroup"
)

// TestDivisionIntoTooFewPiecesIsWithdrawn: placement would split at these keys, and leave some nodes without work.
func TestDivisionIntoTooFewPiecesIsWithdrawn(t *testing.T) {
	r := newReporter(agentWithReplica(t))
	s := &rangegroup.Status{Descriptor: descriptor(8, 7)}
	for asked, reported := range map[uint32]bool{4: true, 5: true, 8: false} {
		p := &pontoonpb.RangeReport{RangeId: uint64(s.Descriptor.ID)}
		r.divisions = map[uint64]uint32{p.RangeId: asked}
		r.divide(&division{pieces: 5, since: time.Now(), result: &pontoonpb.Division{}}, p, s)
		if got := p.Division != nil; got != reported {
			t.Errorf("asked for %d pieces, after a result for 5: reported is %v", asked, got)
		}
	}
}
