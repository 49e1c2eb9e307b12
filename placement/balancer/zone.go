package balancer

import (
	"strings"
	"time"

	"github.com/pontoon-kv/pontoon/proto/ids"
)

// zoneSettle is how long a node of the preferred zone must have been healthy before leaders move to it. A new
// placement leader outside the zone starts counting from zero. So a flapping zone attracts the sequencer at most
// once in this time, and so does one from which an operator has moved it.
const zoneSettle = time.Minute

// PreferredLabel returns the label that the nodes of the preferred zone have. Both are empty if there is none.
func (s *Settings) PreferredLabel() (name, value string) {
	name, value, named := strings.Cut(s.PreferredZone, "=")
	if !named && name != "" {
		return "zone", name
	}
	return name, value
}

// Prefers reports whether a node is in the preferred zone.
func (s *Settings) Prefers(n *Node) bool {
	name, value := s.PreferredLabel()
	return value != "" && n.Labels[name] == value
}

// MayLead reports whether a node is live, and neither drained, unfit nor a learner.
func (n *Node) MayLead() bool {
	return n.Live && n.State == Up && n.Unfit == "" && !ids.IsLearner(n.Labels)
}

// ZoneWatch remembers since when the nodes of the preferred zone have been able to lead.
type ZoneWatch struct {
	zone    string
	settled map[ids.NodeID]time.Duration // when each node may attract leaders; nil before the first Observe
}

// Observe updates the watch, and sets Node.Unsettled.
func (w *ZoneWatch) Observe(c *Cluster) {
	// There is no wait if an operator has just chosen the zone, or if the sequencer has just arrived in it.
	trusted := w.settled != nil && w.zone != c.Settings.PreferredZone
	for i := range c.Nodes {
		n := &c.Nodes[i]
		trusted = trusted || w.settled == nil && n.ID == c.Settings.Home && c.Settings.Prefers(n)
	}
	settled := map[ids.NodeID]time.Duration{}
	for i := range c.Nodes {
		n := &c.Nodes[i]
		if !c.Settings.Prefers(n) || !n.MayLead() {
			continue
		}
		from, known := w.settled[n.ID]
		switch {
		case trusted:
			from = c.Now
		case !known:
			from = c.Now + zoneSettle
		}
		settled[n.ID], n.Unsettled = from, c.Now < from
	}
	w.zone, w.settled = c.Settings.PreferredZone, settled
}

// confined reports whether leaders stay within the preferred zone when they are spread.
func (s *Settings) confined() bool { return s.PreferredZone != "" && !s.Overflow }

// moveSequencer plans the move of the placement group's leader into the preferred zone, and reports whether
// it has.
func (p *Planner) moveSequencer() bool {
	if p.set.PreferredZone == "" || len(p.ranges) == 0 || p.survey.marks[0]&(sequencer|hasStep|busy) != sequencer {
		return false
	}
	from := p.survey.leaders[0]
	if from < 0 || p.ledger.nodes[from].preferred {
		return false
	}
	for _, n := range p.queue.groupOf(0).stay {
		if p.ledger.attracts(n) && p.ledger.caughtUp(&p.ranges[0], n) {
			p.transfer(0, n, p.ledger.nodes[n].title()+" is in the preferred zone")
			return true
		}
	}
	p.draft.refuse(0, -1, "no voter in the preferred zone has been healthy for a minute")
	return false
}
