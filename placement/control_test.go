package placement

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pontoon-kv/pontoon/placement/overview"
	"github.com/pontoon-kv/pontoon/proto/pontoonpb"
)

// TestHandOverSavesSteps: the next leader gets the steps that were not due to be saved. Nodes do not poll them.
func TestHandOverSavesSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, ProofLease)
		c.nodes[0].take(t, 1)
		time.Sleep(time.Minute)
		old := c.sequencer()
		s, next := c.nodes[old].service, c.nodes[(old+1)%3]

		// The first transfer is saved at once, so the second has to wait. The nodes are unknown, and cause no events.
		const from, to, transfers = 8, 9, 2
		for id := uint64(100); id < 100+transfers; id++ {
			reportLeader := func(node, term uint64) {
				ranges := []*pontoonpb.RangeReport{{RangeId: id, Term: term}}
				_, err := s.control.Report(&pontoonpb.NodeReport{Node: node, Whole: true, Ranges: ranges})
				c.must(err)
			}
			reportLeader(from, 1)
			_, err := s.control.Plan(&pontoonpb.PlanQuery{RequestedTransfer: &pontoonpb.PlanStep{RangeId: id, Node: to}})
			c.must(err)
			reportLeader(to, 2)
			time.Sleep(1500 * time.Millisecond)
		}

		c.must(s.TransferTo(t.Context(), next.id))
		next.take(t, 1)
		p, err := next.client.Plan(t.Context(), &pontoonpb.PlanQuery{History: true})
		c.must(err)
		if h := p.History; len(h.Changes) != transfers {
			t.Errorf("the new leader shows %v, want both transfers", h)
		}
		settings, err := next.client.CurrentSettings(t.Context())
		c.must(err)
		if _, ok := settings[overview.EventsSetting]; ok {
			t.Error("a query for the settings returns the record")
		}
	})
}
